# The same as `needs.yml` for `docker stack deploy`, which refuses conditions.
services:
  proxy:
    deploy: {labels: {swarm.depends.on: web=healthy}}
  web:
    deploy: {labels: {swarm.depends.on: redis=healthy}}
