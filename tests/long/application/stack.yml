# A shop of three tiers. `database.yml` adds PostgreSQL, which has the orders then.
services:
  proxy:
    image: shop:1
    command: [haproxy, -f, /etc/haproxy.cfg]
    stop_signal: SIGUSR1  # ends when all requests are answered
    ports: ["8080:8080"]
    networks: [front]
    configs: [{source: proxy, target: /etc/haproxy.cfg}]
    healthcheck: &often
      test: [CMD, wget, -qO-, "http://localhost:8080/version"]
      interval: 500ms
      timeout: 5s
      retries: 20
    deploy: &spread
      replicas: 2
      placement: {constraints: [node.role == worker]}
      update_config: {parallelism: 1, monitor: 1s}
  web:
    image: shop:1
    command: [python3, /srv/shop.py]
    environment: {REDIS: redis, VERSION: "${VERSION:-1}"}
    networks: [front, back]
    healthcheck:
      <<: *often
      test: [CMD, wget, -qO-, "http://localhost:8000/version"]
    deploy: *spread
  redis:
    image: shop:1
    command: [redis-server, --protected-mode, "no", --dir, /data, --appendonly, "yes", --appendfsync, always]
    user: "999:999"
    volumes: ["redis:/data"]
    networks: [back]
    healthcheck:
      <<: *often
      test: [CMD, redis-cli, ping]
    deploy: &pinned
      placement: {constraints: [node.labels.disk == yes]}

networks:
  front:
  back: {internal: true}
volumes:
  redis:
configs:
  proxy: {file: haproxy.cfg}
