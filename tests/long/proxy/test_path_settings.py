"""A proxy on one node of three, in a cluster with another data-path port."""

import os
import sys

import pytest

from lab.image import make_web_archive
from lab.lab import Lab
from proto.routing.proxy import PROXY_UID
from tests.integration.cluster.conftest import _eventually
from tests.integration.proxy.conftest import ProxyCluster
from tests.integration.proxy.test_path import CONNECT, create, targets
from tests.support.labnames import own_name, remove_leftovers

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def cluster():
    """The proxy runs on w1, and the tasks on w2."""
    remove_leftovers()
    found = ProxyCluster(own_name("t2pl"), 1, 2, is_formed=False)
    try:
        found.init("m1", DataPathPort=7789)
        for node in ("w1", "w2"):
            found.join(node, "m1", found.tokens("m1")["Worker"])
        make_web_archive(found.lab.data / "web.tar")
        found.docker("w2", "load", "-i", os.fspath(found.lab.data / "web.tar"))
        _eventually(lambda: {"w1", "w2"} <= found.nodes("m1").keys())
        found.docker("m1", "node", "update", "--label-add", "edge=yes", "w1")
        found.enable("--node-label", "edge=yes")
        found.docker("m1", "network", "create", "-d", "overlay", "-o", "encrypted", "closed")
        on_w2 = ("--constraint", "node.hostname==w2")
        create(found, "plain", "--route", "plain.test:80", *on_w2)
        create(found, "secret", "--route", "secret.test:80", "--network", "closed", *on_w2)
        for host in ("plain.test", "secret.test"):
            found.wait_for(f"https://{host}/", ["w1"])
        yield found
    finally:
        Lab(found.lab.name).down()


def test_other_nodes_neither_listen_nor_reach_targets(cluster):
    """Not even with the proxy's user."""
    for node in ("m1", "w2"):
        assert ":443 " not in cluster.host(node).exec("ss", "-ltn").stdout
    for address, number in targets(cluster, "w2"):
        command = (sys.executable, "-c", CONNECT.replace(", 30)", ", 1)"), address, str(number))
        done = cluster.host("m1").exec(*command, str(PROXY_UID), check=False)
        assert "connected" not in done.stdout


def test_proxy_follows_the_label(cluster):
    """It moves to the manager, which has not used its tunnel before."""
    cluster.docker("m1", "node", "update", "--label-add", "edge=yes", "m1")
    cluster.docker("m1", "node", "update", "--label-rm", "edge", "w1")
    for host in ("plain.test", "secret.test"):
        cluster.wait_for(f"https://{host}/", ["m1"])
    cluster.wait_for("https://plain.test/", ["w1"], status=0)
    _eventually(lambda: "swpe" not in cluster.host("w1").exec("ip", "-brief", "link").stdout)
    assert "The HTTPS proxy runs on its nodes" in _eventually(
        lambda: (
            "running" in cluster.swarm("m1", "proxy", "status").stdout
            and cluster.swarm("m1", "doctor", check=False).stdout
        )
    )
