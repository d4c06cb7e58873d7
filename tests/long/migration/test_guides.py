"""A reader follows the guides on upgrading and on moving from Docker Swarm."""

import os
import shutil
import subprocess
from pathlib import Path

from lab.host import path_inside
from tests.docs.pages import Step
from tests.docs.reader import Reader
from tests.long.migration.test_adopt import ENGINE
from tests.long.migration.upgrading import PRESENT, await_level
from tests.support import debian
from tests.support.releases import LAST_RELEASE, extract_release, using

SHOP = """
version: "3.8"
services:
  web:
    image: shop:1
    command: [httpd, -f, -p, "8000", -h, /www]
    stop_grace_period: 0s
    networks: [default, proxy]
    deploy:
      replicas: 2
      endpoint_mode: dnsrr
      labels:
        - traefik.enable=true
        - traefik.http.routers.shop.rule=Host(`shop.example.com`)
        - traefik.http.routers.shop.entrypoints=websecure
        - traefik.http.services.shop.loadbalancer.server.port=8000
  db:
    image: shop:1
    command: [sleep, 1d]
    stop_grace_period: 0s
    secrets: [db_password]
    volumes: ["data:/data"]
    deploy: {endpoint_mode: dnsrr}
networks: {proxy: {external: true}}
volumes: {data: {}}
secrets: {db_password: {external: true}}
"""
# The move needs only the names and ports of Traefik and Portainer, not their programs.
OTHERS = (
    "traefik_traefik --network proxy -p mode=host,target=80,published=80",
    "portainer_portainer --mount src=portainer_data,dst=/data",
    "portainer_agent --mode global",
)
# The lab's hosts share their files, so a command only needs the old daemon, and no `swarm`.
SSH = """#!/bin/sh
for last; do :; done
case $1 in root@old) shift; last=$* ;; esac
DOCKER_HOST={address} PATH={path} exec sh -c "$last"
"""


def test_a_reader_can_upgrade_the_last_release(make_cluster, rootfs, tmp_path, eventually):
    """The commands before the first installation are the release's too. No task is replaced."""
    release = extract_release(LAST_RELEASE, tmp_path / "release")

    def install(host):
        os.environ["PYTHONPATH"] = str(PRESENT)  # `using` restores it.
        cluster.lab.kill_daemon(host, "TERM")
        cluster.lab.start(host)

    def reboot(host):
        await_level(cluster)
        cluster.lab.reboot(host)

    with using(release):
        cluster = make_cluster("upguide", 3, 1, is_formed=True)
        cluster.docker("m1", "import", str(rootfs), "bb:1")
        cluster.swarm("m1", "image", "publish", "bb:1")
        on_managers = ("--mode", "global", "--constraint", "node.role==manager")
        for name, options in {"stays": on_managers, "moves": ("--replicas", "4")}.items():
            create = ("service", "create", "--name", name, "--init", *options)
            cluster.swarm("m1", *create, "bb:1", "sleep", "1d")
        before = cluster.swarm("m1", "service", "ps", "-q", "stays").stdout.split()
        Reader(cluster.lab.name, tmp_path).follow("upgrade", {"apt ": install, "reboot": reboot})
    assert sorted(cluster.swarm("m1", "service", "ps", "-q", "stays").stdout.split()) == sorted(
        before
    )
    eventually(lambda: "4/4" in cluster.swarm("m1", "service", "ls").stdout)


def test_a_reader_can_move_from_docker_swarm(make_cluster, rootfs, tmp_path, eventually):
    """The site, the secret and the volume arrive, with the owners and modes of its files."""
    cluster = make_cluster("moguide", 2, 1, is_formed=False)
    cluster.lab.kill_daemon("w1", "TERM")
    cluster.init("m1")
    cluster.join("m2", "m1", cluster.tokens("m1")["Worker"])
    old, address = cluster.host("w1"), f"unix://{tmp_path}/sock"
    (programs := tmp_path / "bin").mkdir()
    docker_path = f"{Path(shutil.which('docker')).parent}:/usr/bin:/bin"
    (programs / "ssh").write_text(SSH.format(address=address, path=docker_path))
    (programs / "ssh").chmod(0o755)
    reader = Reader(cluster.lab.name, tmp_path, variables={"PATH": f"{programs}:{path_inside()}"})
    (stack := reader.home("m1") / "shop.yml").write_text(SHOP)

    def on_old(script):
        return subprocess.run(
            [programs / "ssh", "root@old", script],
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    command = old.enter(["sh", "-c", ENGINE, "engine", str(tmp_path), old.cgroup_parent])
    variables = {"PATH": debian.engine_path(tmp_path), "DOCKER_SERVICE_PREFER_OFFLINE_IMAGE": "1"}
    with subprocess.Popen(command, env=variables):
        try:
            eventually(lambda: on_old("docker version").returncode == 0)
            create = "docker service create -d --no-resolve-image --endpoint-mode dnsrr --name"
            for script in (
                f"docker swarm init --advertise-addr {old.address}",
                f"docker import {rootfs} shop:1",
                "docker network create -d overlay proxy",
                "printf sesame | docker secret create db_password -",
                f"docker stack deploy --resolve-image never -c {stack} shop",
                *(f"{create} {options} shop:1 sleep 1d" for options in OTHERS),
            ):
                done = on_old(script)
                assert done.returncode == 0, done.stderr
            write = "echo kept > /data/note; chown 77:88 /data /data/note; chmod 700 /data"
            script = f"docker exec $(docker ps -qf name=shop_db) sh -c '{write}'"
            eventually(lambda: on_old(script).returncode == 0)
            reader.follow("from-docker-swarm")
        finally:
            cluster.lab.kill("w1")
    look = "swarm exec shop_db sh -c 'cat /data/* /run/secrets/*; stat -c %u:%g:%a /data /data/*'"
    reader.carry_out(Step("m1", look, ["kept", "sesame77:88:700", "77:88:644"]))
    reader.carry_out(Step("m1", "curl https://shop.example.com", ["hello from swarm"]))
