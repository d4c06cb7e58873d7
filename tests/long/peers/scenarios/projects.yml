# Small Compose projects, one for each construct; see ../test_same_project.py.
#
#   app, services, top  the keys of the service `app`, other services, and top-level keys
#   setup, edit         shell commands in the project's folder; by default an edit changes a label of `app`
#   probe, write        shell commands in `app`: part of each report, and run between the two
#   shows               a text that the second report must have, so that empty reports do not agree
file:
  app: {volumes: ["./a.conf:/p/a.conf"]}
  setup: echo one > a.conf
  edit: echo two > a.conf
  restarts-only-here: true
  shows: two
folder:
  app: {volumes: ["./site:/p/site"]}
  setup: mkdir -p site/a/b site/empty; echo one > site/a/b/c; echo gone > site/old
  edit: rm site/old; echo new > site/new
  restarts-only-here: true
  shows: new
unchanged-files:
  app: {volumes: ["./site:/p/site:ro"]}
  setup: mkdir site; echo one > site/a
  edit: touch site/a; echo other > unmounted
  shows: one
modes:
  app: {volumes: ["./bin:/p/bin:ro"]}
  setup: mkdir -m 750 bin; printf '#!/bin/sh\necho ran $0\n' > bin/run; chmod 711 bin/run; install -m 600 bin/run bin/key
  probe: /p/bin/run
  shows: ran /p/bin/run
links:
  app: {volumes: ["./site:/p/site:ro"]}
  setup: mkdir site; echo one > site/a; ln -s a site/near; ln -s /etc/group site/far; ln -s ../x site/broken; ln site/a site/hard
  probe: cat /p/site/far
  shows: web:x:1000
mounted-link:
  app: {volumes: ["./current.conf:/p/a.conf:ro"]}
  setup: echo one > v1.conf; ln -s v1.conf current.conf
  shows: one
odd-names:
  app: {volumes: ["./my files:/p/my files:ro"]}
  setup: mkdir 'my files'; printf '\357\273\277one\r\n' > 'my files/größe {{x}} $y'
  shows: größe
large-file:
  app: {volumes: ["./big.bin:/big.bin:ro"]}
  setup: seq 900000 > big.bin
  probe: md5sum /big.bin; tail -n 1 /big.bin
  shows: "900000"
whole-project:
  app: {volumes: [".:/src", /src/node_modules], working_dir: /src}
  setup: echo code > main.js
  write: echo module > /src/node_modules/m
  probe: cat main.js node_modules/*
  shows: module
parent-folder:
  app: {volumes: ["../common:/p/common:ro"]}
  setup: mkdir ../common; echo one > ../common/a
  shows: one
long-syntax:
  app: {volumes: [{type: bind, source: ./conf, target: /p/conf, read_only: true}]}
  setup: mkdir conf; echo one > conf/a
  probe: touch /p/conf/b
  shows: Read-only
mounted-dotenv:
  app: {volumes: ["./.env:/p/.env:ro"]}
  setup: echo A=one > .env
  shows: A=one
file-in-folder:
  app: {volumes: ["./conf:/p/conf", "./extra.conf:/p/conf/extra.conf"]}
  setup: mkdir conf; echo one > conf/a; echo extra > extra.conf
  shows: extra
file-in-volume:
  app: {volumes: ["store:/p/store", "./a.conf:/p/store/a.conf"]}
  top: {volumes: {store: }}
  setup: echo one > a.conf
  write: echo written > /p/store/w
  shows: written
mounted-entrypoint:
  app: {volumes: ["./start.sh:/start.sh"], entrypoint: /start.sh}
  setup: printf '#!/bin/sh\nFROM=script exec idle\n' > start.sh; chmod +x start.sh
  shows: FROM=script
new-data:
  app: {volumes: ["./data:/p/data"]}
  write: echo written > /p/data/w
  shows: written
existing-data:
  app: {volumes: ["./uploads:/p/uploads"]}
  setup: mkdir uploads; echo first > uploads/a; echo gone > uploads/b
  write: echo written >> /p/uploads/a; rm /p/uploads/b
  shows: written
data-hides-image:
  app: {volumes: ["./data:/www"]}
  probe: echo count $(ls /www | wc -l)
  shows: count 0
data-file:
  app: {volumes: ["./app.db:/p/app.db"]}
  setup: echo first > app.db
  write: echo written >> /p/app.db
  shows: written
data-of-a-user:
  app: {user: web, volumes: ["./data:/p/data", "./a.key:/p/a.key"]}
  setup: mkdir data; echo one > a.key; chmod 600 a.key; chown 1000:1000 data a.key
  write: echo written > /p/data/w
  shows: written
shared-data:
  app: {volumes: ["./data:/p/data"]}
  services: {files: {volumes: ["./data:/www:ro"]}}
  write: echo written > /p/data/w
  probe: echo served $(wget -qO- files/w)
  shows: served written
part-of-data:
  app: {volumes: ["./data:/p/data"]}
  services: {files: {volumes: ["./data/public:/www:ro"]}}
  write: echo written > /p/data/public/w
  probe: echo served $(wget -qO- files/w)
  shows: served written
data-in-project:
  app: {volumes: [".:/src"]}
  services: {files: {volumes: ["./media:/www:ro"]}}
  write: echo written > /src/media/w
  probe: echo served $(wget -qO- files/w)
  shows: served written
shared-volume:
  app: {volumes: ["store:/p/store"]}
  services: {files: {volumes: [{type: volume, source: store, target: /www, volume: {nocopy: true}}]}}
  top: {volumes: {store: }}
  write: echo written > /p/store/w
  probe: echo served $(wget -qO- files/w)
  shows: served written
anonymous-volume:
  app: {volumes: [/p/data]}
  write: echo written > /p/data/w
  shows: written
image-volume:
  app: {image: "stateful:1"}
  write: echo written > /p/state/w
  shows: written
volumes-from:
  app: {volumes_from: [files]}
  services: {files: {volumes: [/www, "./a.conf:/p/a.conf"]}}
  setup: echo one > a.conf
  write: echo written > /www/w
  probe: echo served $(wget -qO- files/w)
  shows: served written
volumes-from-data:
  app: {volumes_from: [files]}
  services: {files: {volumes: ["./data:/p/data"]}}
  write: echo written > /p/data/w
  shows: written
one-off:
  app: {volumes: ["./data:/p/data"]}
  services: {seed: {restart: "no", command: "sh -c 'echo run >> /d/runs'", volumes: ["./data:/d"]}}
  probe: echo $(cat /p/data/runs).
  shows: run run.
migration:
  app: {volumes: ["./data:/p/data"], depends_on: {migrate: {condition: service_completed_successfully}}}
  services: {migrate: {command: "sh -c 'echo run >> /d/runs'", volumes: ["./data:/d"]}}
  probe: echo $(cat /p/data/runs).
  shows: run run.
restart-on-failure:
  app: {restart: on-failure, volumes: ["./data:/p/data"], command: "sh -c 'echo run >> /p/data/runs; mkdir /p/data/once && exit 1; exec idle'"}
  probe: echo $(cat /p/data/runs).
  shows: run run run.
healthy-dependency:
  app: {depends_on: {db: {condition: service_healthy}}, command: "sh -c 'SAW=$$(wget -qO- db/ready) exec idle'"}
  services:
    db: {command: "sh -c 'sleep 2; echo yes > /www/ready; exec idle'", healthcheck: {test: wget -qO- 127.0.0.1/ready, interval: 1s, retries: 60}}
  shows: SAW=yes
container-name:
  services: {db: {container_name: my-database}}
  probe: wget -qO- my-database
  shows: hello
hostname:
  app: {hostname: front}
  services: {db: {hostname: dbhost}}
  probe: hostname; wget -qO- dbhost
  shows: hello
link-names:
  app: {links: ["db:database"]}
  services: {db: {}}
  probe: wget -qO- database
  shows: hello
default-name:
  services: {db: {}}
  probe: wget -qO- default-name-db-1
  shows: hello
networks:
  app: {networks: [front], extra_hosts: ["old:127.0.0.1"]}
  services: {api: {networks: {front: {aliases: [backend]}}}}
  top: {networks: {front: {driver: bridge}}}
  probe: wget -qO- backend; wget -qO- old
  shows: hello
no-network:
  app: {network_mode: none}
  probe: echo routes $(ip route | wc -l)
  shows: routes 0
shm-size:
  app: {shm_size: 200m}
  probe: df -k /dev/shm | awk '{print $2}'
  shows: "204800"
tmpfs:
  app: {tmpfs: ["/p/scratch:size=2m,mode=700"]}
  probe: df -k /p/scratch | awk '{print $2}'
  shows: "2048"
env-file:
  app: {env_file: [a.env, b.env, {path: none.env, required: false}], environment: {OWN: mine}}
  setup: |
    printf '%s\n' 'PW="p@ss word"' "RAW='a \$b'" 'N=1 # note' 'export E=x' 'URL=db/${N}' 'OWN=file' 'EMPTY=' > a.env
    printf '\357\273\277N=2\r\n' > b.env
  edit: echo MORE=1 >> b.env
  shows: PW=p@ss word
variables:
  app: {environment: ["A=${A}", "B=${B:-default}", "C=$$A", PASSED, UNSET, "EMPTY=", "P=${COMPOSE_PROJECT_NAME}"]}
  setup: printf 'A=one\nPASSED=yes\nEMPTY=not\n' > .env
  edit: sed -i s/one/two/ .env
  shows: A=two
braces:
  app: {environment: {TOPIC: "eu/{{ .GatewayID }}/event", NAME: "{{.Service.Name}}", OPEN: "{{"}}
  shows: "{{.Service.Name}}"
override-file:
  app: {environment: {A: base, B: base, C: base}, volumes: ["./a.conf:/p/a.conf"]}
  setup: |
    echo one > a.conf; echo two > b.conf
    echo 'services: {app: {environment: [A=override, B=], volumes: ["./b.conf:/p/a.conf"]}}' > compose.override.yaml
  shows: A=override
compose-file-variable:
  setup: |
    echo COMPOSE_FILE=compose.yaml:prod.yaml > .env
    echo 'services: {app: {environment: [A=prod]}}' > prod.yaml
  shows: A=prod
extends:
  app: {extends: {file: base/common.yaml, service: base}}
  setup: |
    mkdir base; echo inherited > base/a.conf
    echo 'services: {base: {environment: [A=1], volumes: ["./a.conf:/p/a.conf"]}}' > base/common.yaml
  shows: inherited
include:
  top: {include: [db/compose.yaml]}
  setup: |
    mkdir db; echo included > db/index.html
    echo 'services: {db: {image: "probe:1", volumes: ["./index.html:/www/index.html"]}}' > db/compose.yaml
  probe: wget -qO- db
  shows: included
profiles:
  services: {admin: {profiles: [tools]}}
  setup: echo COMPOSE_PROFILES=tools > .env
  probe: wget -qO- admin
  shows: hello
secrets-and-configs:
  app: {secrets: [key], configs: [{source: text, target: /text}], volumes: ["./key.txt:/p/key.txt"]}
  top: {secrets: {key: {file: key.txt}}, configs: {text: {content: inline}}}
  setup: echo sesame > key.txt
  probe: ls /run/secrets; cat /run/secrets/key /text
  shows: inline
build:
  app: {image: "built:1", build: {context: ., args: {A: argument}}}
  setup: printf 'FROM probe:1\nARG A\nENV A=$A\nCOPY a /p/\nVOLUME /p/state\n' > Dockerfile; echo one > a
  write: echo written > /p/state/w
  shows: A=argument
