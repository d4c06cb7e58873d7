---
version: "3.8"
services:
  web:
    image: web:1
    ports:
      - "8080:80"
      - {target: 80, published: 8081, mode: host}
    networks: [inner]
    deploy: {mode: global}

  # Uses the API as Traefik does. The image has no curl, so it borrows the host's.
  api:
    image: web:1
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock
      - /usr:/usr:ro
      - /usr/lib:/lib:ro
      - /usr/lib64:/lib64:ro
    networks: [inner]
    deploy: {mode: global}

  # Records its stop signal, and whether DNS and the network still work then.
  graceful:
    image: web:1
    stop_signal: SIGUSR1
    stop_grace_period: 60s
    command:
      - sh
      - -c
      - |
        log=/records/graceful-$$(cat /proc/sys/kernel/random/boot_id)
        stop() {
          echo USR1 >>$$log
          ping -c 1 -W 10 10.77.0.254 && echo network >>$$log
          nslookup -type=a stubborn. && echo dns >>$$log
          exit 0
        }
        trap stop USR1
        trap 'echo TERM >>$$log' TERM
        while true; do sleep 3600 & wait; done
    volumes: ["records:/records"]
    networks: [inner]
    deploy: {mode: global}

  # Survives SIGTERM, and from then on records the host's uptime until it is killed.
  stubborn:
    image: web:1
    stop_grace_period: 20s
    command:
      - sh
      - -c
      - |
        log=/records/stubborn-$$(cat /proc/sys/kernel/random/boot_id)
        trap 'while true; do cat /proc/uptime >>$$log; sleep 1; done' TERM
        while true; do sleep 3600 & wait; done
    volumes: ["records:/records"]
    networks: [inner]
    deploy: {mode: global}

networks:
  inner:
    driver_opts: {encrypted: ""}
volumes:
  records:
