"""Workloads in all kinds of states, for looking at the pages."""

_REQUESTS = (
    "trap 'exit 0' TERM; i=0; while true; do i=$$((i+1)); "
    'echo "GET /products/$$((i*37%500)) 200 $$((i*7%40+2))ms"; '
    '[ $$((i%9)) = 0 ] && echo "upstream cache: slow response, retrying" >&2; sleep 2; done'
)
SHOP = f"""\
services:
  web:
    image: web:1
    ports: ["8080:80"]
    environment:
      VERSION: "1"
    configs: [site]
    deploy:
      replicas: 6
      update_config: {{parallelism: 1, delay: 20s, order: start-first, monitor: 1s}}
  api:
    image: web:1
    command:
      - sh
      - -c
      - |
        {_REQUESTS}
    secrets: [db_password]
    deploy:
      replicas: 4
      resources:
        reservations: {{cpus: "0.25", memory: 512M}}
        limits: {{memory: 1G}}
  db:
    image: web:1
    volumes: ["data:/data"]
volumes:
  data:
secrets:
  db_password: {{file: ./password}}
configs:
  site: {{file: ./site.conf}}
"""
TOOLS = """\
services:
  agent:
    image: web:1
    deploy: {mode: global}
  train:
    image: web:1
    deploy:
      placement: {constraints: [node.labels.gpu == true]}
"""


def deploy_samples(site, folder):
    """Deploy the stacks `shop`, in two revisions, and `ops`; run the container `debug` on w1."""
    (folder / "password").write_text("swordfish")
    (folder / "site.conf").write_text("listen 80;\nroot /www;\n")
    compose = folder / "compose.yaml"
    for name, text in (("ops", TOOLS), ("shop", SHOP), ("shop", SHOP.replace('"1"', '"2"'))):
        compose.write_text(text)
        site.swarm("stack", "deploy", "-d", "--resolve-image", "never", "-c", str(compose), name)
    site.swarm("stack", "env", "set", "shop", "TITLE=Shop")
    site.swarm("node", "update", "--label-add", "zone=a", "--label-add", "disk=ssd", "w1")
    site.swarm("container", "run", "--node", "w1", "--name", "debug", "web:1")
