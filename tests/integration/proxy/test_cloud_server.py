"""A single server in a private network of which it sees little, and with a clock that fails."""

import os
import subprocess

import pytest

from lab.image import make_web_archive
from proto.routing.issuer import CERTIFICATES_PATH
from tests.support.labnames import own_name, remove_leftovers

from .conftest import ProxyCluster

# The commonest private range, and that of the first default pool.
RANGES = ("10.0", "10.80")
STACK = """
services:
  web: {image: "web:1", stop_signal: SIGKILL, deploy: {labels: {swarm.route: "site.test:80"}}}
"""
# Python loads this at its start. The clock is wrong for as long as the file exists.
SLOW_CLOCK = """
import os, time
read = time.time
time.time = lambda: read() - 4 * 365 * 86_400 * os.path.exists(__file__)
"""


@pytest.fixture(scope="module")
def server():
    """The manager m1 with its first stack. The rest of its ranges is behind the default route."""
    remove_leftovers()
    cluster = ProxyCluster(own_name("t2cl"), 1, 0, is_formed=False)
    try:
        for prefix in RANGES:
            cluster.host("m1").exec("ip", "address", "add", f"{prefix}.9.5/32", "dev", "eth0")
            add = ["ip", "address", "add", f"{prefix}.1.200/32", "dev", "switch"]
            subprocess.run(cluster.lab.switch().enter(add), check=True)
        cluster.docker("m1", "swarm", "init", "--advertise-addr", cluster.host("m1").address)
        make_web_archive(archive := cluster.lab.data / "web.tar")
        cluster.docker("m1", "load", "-i", os.fspath(archive))
        cluster.enable()
        flags = ("--wait", "--resolve-image", "never", "-c", "-")
        cluster.swarm("m1", "stack", "deploy", *flags, "site", data=STACK)
        yield cluster
    finally:
        cluster.lab.down()


def test_first_stack_reaches_other_subnets_of_the_private_network(server):
    """Its network would hide these servers if it were the second /24 of either range."""
    for prefix in RANGES:
        server.swarm("m1", "exec", "site_web", "ping", "-c1", "-w5", f"{prefix}.1.200")
    assert server.api("m1", "GET", "/swarm")["DefaultAddrPool"][0] == "10.48.0.0/12"


def test_site_is_served_while_the_clock_is_years_behind(server, eventually, tmp_path, monkeypatch):
    """Clients get the same certificates, the operator is told, and setting the clock suffices."""
    before = read_chain(server)
    server.lab.kill_daemon("m1", "KILL")
    (fault := tmp_path / "sitecustomize.py").write_text(SLOW_CLOCK)
    with monkeypatch.context() as patch:
        patch.setenv("PYTHONPATH", str(tmp_path))
        server.lab.start("m1")

    eventually(lambda: "clock is behind" in server.swarm("m1", "alert", "ls", check=False).stdout)
    assert "it is kept" in server.swarm("m1", "certificate", "ls").stdout
    assert "clock is behind" in server.swarm("m1", "doctor", "--node", check=False).stdout
    server.wait_for("https://site.test", nodes=("m1",))

    fault.unlink()
    assert server.state("m1") == "active"
    assert read_chain(server) == before


def read_chain(server):
    """Return the route's certificate, which must be valid."""
    (row,) = server.api("m1", "GET", f"{CERTIFICATES_PATH}?host=site.test")
    assert row["State"] == "valid"
    return row["Chain"]
