"""Traefik from conda-forge routes to services that it finds through Docker's socket."""

import re
import tarfile
from pathlib import Path

import pytest

from tests.long.machines.environments import conda_program, manager_of
from tests.long.machines.whole import PAGE, eventually
from tests.support.packages import ROOT
from worker.runtime.dockersocket import installed_dockerd

pytestmark = pytest.mark.integration
# The provider's options, the mount and the labels are those of Traefik's guide for Docker Swarm.
STACK = """
services:
  traefik:
    image: traefik:3
    command:
      - --entrypoints.web.address=:80
      - --providers.swarm.endpoint=unix:///var/run/docker.sock
      - --providers.swarm.watch=true
      - --providers.swarm.exposedbydefault=false
      - --providers.swarm.network=edge_proxy
    ports: [{target: 80, published: 80, mode: host}]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    networks: [proxy]
    deploy:
      placement: {constraints: [node.role == manager]}
  site:
    image: web:1
    command: httpd -f -h /www
    stop_grace_period: 0s
    networks: [proxy]
    deploy:
      replicas: 2
      labels:
        - traefik.enable=true
        - traefik.http.routers.site.rule=Host(`first.test`)
        - traefik.http.services.site.loadbalancer.server.port=80
networks:
  proxy: {driver: overlay, attachable: true}
"""


def import_traefik(host):
    """Give the host an image with the program alone."""
    with tarfile.open(host.root / "traefik.tar", "w") as image:
        image.add(conda_program("traefik").resolve(), "traefik")
        # It uses no library, but is position-independent and so needs the loader.
        for loader in Path("/").glob("lib*/ld-linux*.so*"):
            image.add(loader.resolve(), str(loader))
    entrypoint = "--change 'ENTRYPOINT [\"/traefik\"]'"
    host.sh(f"swarm image import {entrypoint} {host.root}/traefik.tar traefik:3")


def test_traefik_works_with_the_service_account_of_the_manual():
    """It runs as a user without privileges, and follows a change after a restart of the daemon."""
    manual = (ROOT / "docs" / "access.md").read_text()
    manual = manual.partition("## API access for services")[2]
    commands = re.findall(r"^swarm (?:service-account|role|grant) create .*", manual, re.MULTILINE)
    assert len(commands) == 3
    mount = 'volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]'
    stack = STACK.replace(mount, "labels: {swarm.api.account: traefik}\n    user: '1000'")
    with manager_of() as host:
        import_traefik(host)
        for command in commands:
            host.sh(command)
        (host.root / "stack.yml").write_text(stack)
        host.sh(f"swarm stack deploy --wait --resolve-image never -c {host.root}/stack.yml edge")
        eventually(lambda: host.page(80, "-H", "Host: first.test") == PAGE, "Traefik has the site")
        host.kill_daemon()
        host.start_daemon()
        rule = "'traefik.http.routers.site.rule=Host(`second.test`)'"
        host.sh(f"swarm service update --label-add {rule} edge_site")
        eventually(lambda: host.page(80, "-H", "Host: second.test") == PAGE, "it has the new name")


def test_traefik_follows_updates_across_daemon_restarts():
    """After each restart the site gets new tasks and a new name, which the same Traefik finds."""
    with manager_of() as host:
        if not installed_dockerd():
            host.sh("rm -f /run/docker.sock")  # The lab's own link.
        import_traefik(host)
        (host.root / "stack.yml").write_text(STACK)
        host.sh(f"swarm stack deploy --wait --resolve-image never -c {host.root}/stack.yml edge")

        def serves(name):
            return all(host.page(80, "-H", f"Host: {name}.test") == PAGE for _ in range(4))

        eventually(lambda: serves("first"), "Traefik has found the site")
        proxy = host.sh("swarm service ps -q edge_traefik")
        for signal in ("term", "kill"):
            host.kill_daemon(signal.upper())
            host.start_daemon()
            rule = f"'traefik.http.routers.site.rule=Host(`{signal}.test`)'"
            host.sh(f"swarm service update --force --label-add {rule} edge_site")
            eventually(lambda name=signal: serves(name), "Traefik has found the new tasks")
            assert not serves("first")
        assert host.sh("swarm service ps -q edge_traefik") == proxy
