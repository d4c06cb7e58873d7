# Adds PostgreSQL to `stack.yml`. The secret `login` has a role and its password, as in role:password.
services:
  web:
    environment: {DATABASE: database}
    secrets: [login]
    deploy: {labels: {swarm.file.update: swap}}  # the shop reads it at each connection
  database:
    image: postgres:1
    command: [/srv/database.sh]
    user: "999:999"
    stop_signal: SIGINT
    stop_grace_period: 30s
    volumes: ["database:/data"]
    secrets: [owner, first_login]
    networks: [back]
    healthcheck:
      test: [CMD, /usr/lib/postgresql/15/bin/pg_isready, -h, localhost]
      interval: 500ms
      timeout: 5s
      retries: 120
    deploy:
      placement: {constraints: [node.labels.disk == yes]}

volumes:
  database:
secrets:
  owner: {file: "${SECRETS}/owner"}
  first_login: {file: "${SECRETS}/first_login"}
  login: {file: "${SECRETS}/login"}
