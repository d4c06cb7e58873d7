# Adds the database to `needs-docker.yml`.
services:
  web:
    deploy: {labels: {swarm.depends.on: "redis=healthy,database=healthy"}}
