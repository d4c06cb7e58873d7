---
version: "3.8"
services:
  web:
    image: web:1
    ports: ["8080:80"]
    networks: [inner]
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1/"]
      interval: 3s
    deploy:
      replicas: 3
      labels: {swarm.drain.delay: 1s}
networks:
  inner:
