"""Stacks from source on nodes of two platforms.

The worker's daemon has the kernel's 32-bit personality, so it is a node of `linux/386` or
`linux/arm` that can still run this machine's busybox. `tests/long/vm` has a real arm64 node.
"""

import ctypes
import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from lab.image import BUSYBOX
from worker.runtime.spec.seccomp import DEFAULT_PROFILE_PATH

SWARM = str(Path(sys.executable).with_name("swarm"))
PER_LINUX, PER_LINUX32 = 0, 8
BASE = """
FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "/bin"]
RUN uname -m >/built
"""
COMPOSE = """
x-service: &service
  init: true
  command: sleep 999
  pull_policy: build
  deploy: {mode: global, update_config: {parallelism: 0, monitor: 1ms}}
services:
  base: {<<: *service, build: base, image: base, deploy: {replicas: 0}}
  web: {<<: *service, build: web, image: "web:1", depends_on: [base]}
"""


@pytest.fixture(scope="module")
def cluster(make_cluster, eventually, tmp_path_factory):
    """A manager, and a worker of another platform."""
    made, personality = make_cluster("mixd", 1, 1, is_formed=True), ctypes.CDLL(None).personality
    made.lab.kill_daemon("w1", "TERM")
    # A 32-bit node's filter lacks a call that 64-bit programs need. Only this host sees the mount.
    profile = {"defaultAction": "SCMP_ACT_ALLOW"}
    (file := tmp_path_factory.mktemp("profile") / "seccomp.json").write_text(json.dumps(profile))
    made.host("w1").exec("mount", "--bind", str(file), DEFAULT_PROFILE_PATH)
    personality(PER_LINUX32)
    try:
        made.lab.start("w1")
    finally:
        personality(PER_LINUX)
    eventually(lambda: len(set(list_machines(made).values())) == 2)
    return made


def list_machines(cluster):
    """Return the kernel's name of the architecture of each node that is ready."""
    return {
        node["Description"]["Hostname"]: node["Description"]["Platform"]["Architecture"]
        for node in cluster.api("m1", "GET", "/nodes")
        if node["Status"]["State"] == "ready"
    }


@pytest.fixture
def stack(cluster, tmp_path):
    """A function that runs `swarm stack` in a source folder."""
    for name, text in {"base": BASE, "web": "FROM base\nRUN echo one >/page"}.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / "Dockerfile").write_text(text)
    (tmp_path / "compose.yml").write_text(COMPOSE)
    shutil.copy(BUSYBOX, tmp_path / "base")

    def run(*words, status=0):
        command = [SWARM, "-H", f"unix://{cluster.host('m1').socket}", "stack", *words, "shop"]
        done = subprocess.run(
            command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=180
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    return run


def read_files(cluster):
    """Return by node on which machine its task's image was built, and its page."""
    found = {}
    for host in ("m1", "w1"):
        for container in cluster.docker(host, "ps", "-qf", "name=shop_web").stdout.split():
            done = cluster.docker(host, "exec", container, "cat", "/built", "/page", check=False)
            found[host] = done.stdout.split()
    return found


def test_each_node_runs_an_image_that_was_built_for_it(cluster, stack, tmp_path, eventually):
    """One image is the base of the other. Updates, dry runs and rollbacks work as usual."""
    machines, dockerfile = list_machines(cluster), tmp_path / "web/Dockerfile"
    stack("deploy", "--dry-run", status=2)
    assert cluster.api("m1", "GET", "/imagestore/v1/images") == []
    stack("deploy", "--wait")
    first = {host: [machine, "one"] for host, machine in machines.items()}
    assert read_files(cluster) == first
    stack("deploy", "--dry-run")

    dockerfile.write_text(f"FROM base\nRUN test $(uname -m) = {machines['m1']} && echo two >/page")
    said = stack("deploy", "--quiet", status=1)
    assert "The build of service web for linux/" in said
    assert "set the service's platform" in said
    assert read_files(cluster) == first

    only = f'"web:1", platform: linux/{machines["m1"]}'
    (tmp_path / "compose.yml").write_text(COMPOSE.replace('"web:1"', only))
    stack("deploy", "--wait")
    eventually(lambda: read_files(cluster) == {"m1": [machines["m1"], "two"]})

    stack("rollback", "--wait")
    eventually(lambda: read_files(cluster) == first)
    assert "base:latest" in json.dumps(cluster.api("m1", "GET", "/imagestore/v1/images"))


def test_index_needs_images_of_different_platforms(cluster, stack):
    """A rejected request sets no name."""
    stack("deploy", "--detach")
    own = f"base:latest-linux-{cluster.api('m1', 'GET', '/version')['Arch']}"
    other = own.replace("base:latest", "web:1")
    for images, reason in (
        ([], "1 to 16 images"),
        ([own, other], "several of the images are for linux/"),
        (["base"], "is an index itself"),
        (["absent"], "absent"),
    ):
        with pytest.raises(Exception, match=reason):
            cluster.api("m1", "POST", "/imagestore/v1/indexes?name=both", {"Images": images})
    assert "both" not in json.dumps(cluster.api("m1", "GET", "/imagestore/v1/images"))
