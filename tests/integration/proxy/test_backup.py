"""A backup brings the proxy back: its settings, CA, certificates and domains."""

import os

from lab.image import make_web_archive
from lab.lab import Lab
from tests.integration.proxy.conftest import ProxyCluster
from tests.support.labnames import own_name

PHRASE = ("--passphrase-file", "-")
URL = "https://shop.example.com/"


def test_a_restored_cluster_serves_its_routes(tmp_path):
    """Clients still trust the certificate, which the restored manager has from the backup."""
    cluster = ProxyCluster(own_name("pxbak"), 2, 0, is_formed=False)
    try:
        cluster.init("m1")
        make_web_archive(tmp_path / "web.tar")
        for node in ("m1", "m2"):
            cluster.docker(node, "load", "-i", os.fspath(tmp_path / "web.tar"))
        cluster.enable()
        cluster.swarm("m1", "domain", "assign", "team.example.com", "/Shared")
        cluster.swarm(
            *("m1", "service", "create", "-d", "--name", "shop"),
            *("--route", "shop.example.com:80", "web:1"),
        )
        cluster.wait_for(URL, ["m1"])
        (before,) = cluster.api("m1", "GET", "/proxy/v1/routes")
        cluster.swarm("m1", "backup", *PHRASE, tmp_path / "backup", data="open sesame\n")
        cluster.lab.kill("m1")

        cluster.swarm("m2", "restore", *PHRASE, tmp_path / "backup", data="open sesame\n")
        cluster.swarm("m2", "node", "rm", "--force", "m1")
        cluster.wait_for(URL, ["m2"])
        (after,) = cluster.api("m2", "GET", "/proxy/v1/routes")
        assert after["Certificate"] == before["Certificate"]
        assert "team.example.com" in cluster.swarm("m2", "domain", "ls").stdout
    finally:
        Lab(cluster.lab.name).down()
