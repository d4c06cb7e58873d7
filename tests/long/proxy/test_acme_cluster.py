"""ACME in a lab: a worker's HAProxy answers pebble, and the leader dies during the order."""

import contextlib
import json
import os
import subprocess

import pytest

from lab.image import make_web_archive
from lab.lab import Lab
from tests.integration.cluster.conftest import _eventually
from tests.integration.proxy.conftest import ProxyCluster
from tests.support.labnames import own_name, remove_leftovers

pytestmark = pytest.mark.integration

HOST = "shop.example.com"
NODES = ("m1", "m2", "m3", "w1")


@pytest.fixture
def cluster():
    """Three managers and a worker."""
    remove_leftovers()
    found = ProxyCluster(own_name("t2ac"), 3, 1, is_formed=True)
    try:
        make_web_archive(found.lab.data / "web.tar")
        found.docker("w1", "load", "-i", os.fspath(found.lab.data / "web.tar"))
        yield found
    finally:
        Lab(found.lab.name).down()


@pytest.fixture
def directory(cluster, tmp_path):
    """Run pebble on the lab's switch, where all names resolve to the worker; return its URL."""
    switch = cluster.lab.switch()
    route = switch.enter(["ip", "-j", "route", "get", cluster.host("w1").address])
    address = json.loads(subprocess.check_output(route))[0]["prefsrc"]
    certificate, key = tmp_path / "ca.pem", tmp_path / "key.pem"
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=pebble"]
    request += ["-addext", f"subjectAltName=IP:{address}", "-out", certificate, "-keyout", key]
    subprocess.run(request, check=True, capture_output=True)
    config = {"certificate": str(certificate), "privateKey": str(key), "httpPort": 80}
    config |= {"listenAddress": f"{address}:14000", "managementListenAddress": f"{address}:15000"}
    (tmp_path / "pebble.json").write_text(json.dumps({"pebble": config}))
    names = ["pebble-challtestsrv", "-defaultIPv4", cluster.host("w1").address, "-defaultIPv6="]
    names += ["-http01=", "-https01=", "-tlsalpn01="]
    pebble = ["pebble", "-config", str(tmp_path / "pebble.json"), "-dnsserver", "127.0.0.1:8053"]
    with contextlib.ExitStack() as stack:
        log = stack.enter_context((tmp_path / "log").open("w"))
        for command in (names, pebble):
            process = subprocess.Popen(switch.enter(command), stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)
        root = ["curl", "-fsS", "--noproxy", "*", "--cacert", str(certificate)]
        root += [f"https://{address}:15000/roots/0", "-o", str(cluster.lab.data / "proxy-ca.pem")]
        _eventually(lambda: subprocess.run(switch.enter(root), check=False).returncode == 0)
        yield f"https://{address}:14000/dir"


def test_order_survives_the_leader(cluster, directory, tmp_path):
    """It is placed once, all nodes serve its certificate, and no disk has a key."""
    log = (tmp_path / "log").read_text
    flags = ("--acme-directory", directory, "--acme-ca", str(tmp_path / "ca.pem"))
    cluster.swarm("m1", "proxy", "enable", *flags)
    placement = ("--constraint", "node.role==worker", "--no-resolve-image")
    cluster.swarm("m1", "service", "create", "-d", *placement, "--route", f"{HOST}:80", "web:1")
    _eventually(lambda: "POST /chalZ" in log())
    nodes = cluster.nodes("m1")
    leader = next(name for name in NODES[:3] if nodes[name]["ManagerStatus"].get("Leader"))
    cluster.lab.kill(leader)
    others = [name for name in NODES if name != leader]
    cluster.wait_for(f"https://{HOST}/", others)
    assert (log().count("Added order"), log().count("Issued certificate")) == (1, 1)
    findings = cluster.swarm(others[0], "doctor", check=False).stdout
    assert "The certificates of all routes are valid" in findings

    assert cluster.swarm(others[0], "certificate", "renew", HOST).stdout == f"{HOST}\n"
    assert log().count("Issued certificate") == 2
    for name in NODES:
        search = ["grep", "-rlsF", "-D", "skip", "PRIVATE KEY", cluster.host(name).state]
        found = subprocess.run(search, capture_output=True, text=True, check=False).stdout.split()
        assert [path for path in found if "/certificates/" not in path] == []
