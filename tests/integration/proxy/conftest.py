"""A small lab with the HTTPS proxy, whose clients are in the namespace of the lab's switch."""

import os
import subprocess
from pathlib import Path

import pytest

from lab.image import make_web_archive
from lab.lab import Lab
from tests.integration.cluster.conftest import Cluster, _eventually, eventually, rootfs
from tests.support.labnames import own_name, remove_leftovers

__all__ = ["eventually", "rootfs"]


def pytest_collection_modifyitems(items):
    """Everything here runs real daemons."""
    for item in items:
        if Path(__file__).parent in item.path.parents:
            item.add_marker(pytest.mark.integration)


class ProxyCluster(Cluster):
    """A lab whose hosts have the image `web:1`, a web server on port 80."""

    def enable(self, *flags):
        """Turn the proxy on with the private CA, and keep that CA for `get`."""
        self.swarm("m1", "proxy", "enable", "--issuer", "cluster", *flags)
        _eventually(lambda: self.swarm("m1", "proxy", "ca", check=False).stdout)
        # Not with the command, since the last release's has no `--domain`.
        pem = self.api("m1", "GET", "/proxy/v1/ca?domains=example.com")["Certificate"]
        (self.lab.data / "proxy-ca.pem").write_text(pem)

    def curl(self, node, url, *options):
        """Return the command that requests a URL from one node, whatever its host name is."""
        return self.lab.switch().enter(
            [
                *("curl", "-sS", "--noproxy", "*", "--max-time", "30"),
                *("--cacert", os.fspath(self.lab.data / "proxy-ca.pem")),
                *("--connect-to", f"::{self.host(node).address}:"),
                *("--write-out", "\n%{http_code}", *options, url),
            ]
        )

    def get(self, node, url, *options):
        """Return the status and the body; 0 and the error without a response."""
        done = subprocess.run(
            self.curl(node, url, *options), capture_output=True, text=True, timeout=60, check=False
        )
        body, _, status = done.stdout.rpartition("\n")
        return int(status), body or done.stderr

    def wait_for(self, url, nodes=("m1", "w1"), status=200):
        """Wait until each of some nodes answers with a status."""
        for node in nodes:
            _eventually(lambda n=node: self.get(n, url)[0] == status, what=f"{url} at {node}")


@pytest.fixture(scope="module")
def proxy_lab():
    """The manager m1 and the worker w1, with the proxy enabled; a test must leave it so."""
    remove_leftovers()
    cluster = ProxyCluster(own_name("t2px"), 1, 1, is_formed=True)
    try:
        archive = cluster.lab.data / "web.tar"
        make_web_archive(archive)
        for node in ("m1", "w1"):
            cluster.docker(node, "load", "-i", os.fspath(archive))
        cluster.enable()
        yield cluster
    finally:
        Lab(cluster.lab.name).down()
