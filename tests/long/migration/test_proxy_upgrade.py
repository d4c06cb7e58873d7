"""Routes while the nodes of the first release with a proxy are upgraded one by one."""

import subprocess

import pytest

from lab.lab import Lab
from tests.integration.proxy.conftest import ProxyCluster
from tests.long.migration.test_upgrade import PRESENT, using
from tests.support.labnames import own_name
from tests.support.packages import PACKAGES, ROOT

RELEASE = "69c3d727"
SERVER = ("bb:1", "httpd", "-f", "-p", "80", "-h", "/www")


@pytest.fixture
def cluster(tmp_path, rootfs):
    """A manager and a worker of the release."""
    archive = subprocess.check_output(["git", "archive", RELEASE, *PACKAGES], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive, check=True)
    with using(tmp_path):
        cluster = ProxyCluster(own_name("pxup"), 1, 1, is_formed=True)
    try:
        for node in ("m1", "w1"):
            cluster.docker(node, "import", str(rootfs), "bb:1")
        yield cluster
    finally:
        Lab(cluster.lab.name).down()


def test_routes_stay_and_an_older_proxy_fails_closed(cluster, eventually):
    """The worker's proxy admits nobody to a route with `forward-auth` until it is upgraded."""

    def upgrade(node):
        cluster.lab.kill_daemon(node, "TERM")
        with using(PRESENT):
            cluster.lab.start(node)

    cluster.enable()
    create = ("m1", "service", "create", "-d", "--no-resolve-image", "--name")
    cluster.swarm(*create, "site", "--route", "site.test:80", *SERVER)
    cluster.wait_for("https://site.test/")
    upgrade("m1")
    private = (*create, "private", "--route", "private.test:80,forward-auth=site:80", *SERVER)
    eventually(lambda: cluster.swarm(*private, check=False).returncode == 0)
    cluster.wait_for("https://private.test/", ["m1"])
    cluster.wait_for("https://private.test/", ["w1"], status=401)
    assert [cluster.get(node, "https://site.test/")[0] for node in ("m1", "w1")] == [200, 200]
    upgrade("w1")
    cluster.wait_for("https://private.test/")
