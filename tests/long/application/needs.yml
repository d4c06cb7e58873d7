# For `swarm stack deploy`.
services:
  proxy:
    depends_on: {web: {condition: service_healthy}}
  web:
    depends_on: {redis: {condition: service_healthy}}
