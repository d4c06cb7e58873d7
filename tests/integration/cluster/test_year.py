"""A year of deployments on small disks, with default settings and no clean-up by hand.

SWARM_REPETITIONS=10 makes 1,000, which writes each node's disk several times over.
"""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.support.repetitions import choose_count
from tests.support.smalldisks import (
    MIB,
    REGISTRY,
    Releases,
    list_images,
    measure_disks,
    shrink_disk,
)

pytestmark = pytest.mark.long

DEPLOYMENTS = choose_count(22, 100)
RELEASE_BYTES = 4 * MIB
NODES = ("m1", "w1")
COMPOSE = """
services:
  web:
    {source}
    init: true
    deploy: {{mode: global, update_config: &quick {{parallelism: 0, monitor: 1ms}}, rollback_config: *quick}}
"""  # noqa: E501
DOCKERFILE = 'FROM web:1\nCOPY release /\nCMD ["sleep", "99999"]\n'
# More than the default limit at once, and then a megabyte a second.
CHATTY = """line=$(printf %01000d 1); yes $line | head -n 125000; echo burst >/done
while :; do yes $line | head -n 1000; sleep 1; done"""


def read_releases(cluster, stack):
    """Return the release that a stack runs on each node."""
    busybox, found = "/busybox" if stack == "blog" else "busybox", []
    for node in NODES:
        for container in cluster.docker(node, "ps", "-qf", f"name={stack}_web").stdout.split():
            done = cluster.docker(node, "exec", container, busybox, "head", "-n1", "/release")
            found.append(int(done.stdout))
    return found


def deploy_all(cluster, releases, folder):
    """Deploy the releases of the stack that a folder names; return the IDs of its first image."""
    stack, began, first = folder.name, time.monotonic(), set()
    folder.mkdir()
    (folder / "Dockerfile").write_text(DOCKERFILE)
    for i in range(DEPLOYMENTS // 2):
        if stack == "shop":
            (folder / "release").write_bytes(f"{i}\n".encode() + os.urandom(RELEASE_BYTES))
        else:
            releases.forget()  # So a rollback needs the image that the node has kept.
            releases.add(str(i), RELEASE_BYTES)
        source = "build: ." if stack == "shop" else f"image: {REGISTRY}/blog:{i}"
        (folder / "compose.yml").write_text(COMPOSE.format(source=source))
        cluster.swarm("m1", "stack", "deploy", "--wait", "-c", folder / "compose.yml", stack)
        if i == 0:
            containers = cluster.api("w1", "GET", "/containers/json")
            first.update(c["ImageID"] for c in containers if stack in c["Names"][0])
        if i % 25 == 24:
            free = {node: row["Free"] // MIB for node, row in measure_disks(cluster).items()}
            print(f"{stack}: {i + 1} after {time.monotonic() - began:.0f} s, MiB free: {free}")
    return first


@pytest.mark.repeated
def test_deployments_need_no_clean_up(make_cluster, rootfs, tmp_path, eventually):
    """Old images go, logs stay within their limit, and the oldest kept revision still runs."""
    cluster, releases, count = (
        make_cluster("year", 1, 1, is_formed=True),
        Releases(),
        DEPLOYMENTS // 2,
    )
    for node in NODES:
        shrink_disk(cluster, node, 2048 * MIB)
    cluster.docker("m1", "import", rootfs, "web:1")
    cluster.swarm("m1", "image", "publish", "web:1")
    create = ("service", "create", "--detach", "--name", "chatty", "--mode", "global", "--init")
    cluster.swarm("m1", *create, "web:1", "sh", "-c", CHATTY)

    with releases.serve_on(cluster, NODES), ThreadPoolExecutor(2) as pool:
        folders = (tmp_path / "shop", tmp_path / "blog")
        first = set().union(*pool.map(partial(deploy_all, cluster, releases), folders))

    for stack in ("shop", "blog"):
        assert read_releases(cluster, stack) == [count - 1] * 2
    assert len(first) == 2
    eventually(lambda: all(first.isdisjoint(list_images(cluster, node)) for node in NODES))
    for node in NODES:
        (chatty,) = cluster.docker(node, "ps", "-qf", "name=chatty").stdout.split()
        assert cluster.docker(node, "exec", chatty, "cat", "/done").stdout == "burst\n"
    for node, row in measure_disks(cluster).items():
        print(node, {kind: size // MIB for kind, size in row["Kinds"].items()}, "MiB")
        assert row["State"] == ""
        assert 60 * MIB < row["Kinds"]["container logs"] < 115 * MIB
    for stack in ("shop", "blog"):  # The registry is gone.
        cluster.swarm("m1", "stack", "rollback", "--wait", stack, str(count - 9))
        assert read_releases(cluster, stack) == [count - 10] * 2
