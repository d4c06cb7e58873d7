# Adds the database to `needs.yml`.
services:
  web:
    depends_on: {database: {condition: service_healthy}}
