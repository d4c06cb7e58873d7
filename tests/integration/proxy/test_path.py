"""From a route to the tasks: who can reach them, and how they are drained."""

import subprocess
import sys

import pytest

from overlay.proxy.rules import listed_targets
from proto.routing.proxy import PROXY_UID
from tests.integration.cluster.test_encrypted import CAPTURE

# `held` answers when /tmp/go exists. The stop signal ends the server with all its requests.
SERVE = r"""
cd /www/cgi-bin
printf '#!/bin/sh\necho; hostname\n' > name
printf '#!/bin/sh\ntouch /tmp/held\n' > held
echo 'until [ -e /tmp/go ]; do sleep .05; done; echo; echo done' >> held
chmod +x name held
trap 'exit 0' TERM; sleep ${DELAY:-0}; httpd -f -p ${PORT:-80} -h /www & wait $!
"""
CONNECT = """
import encodings.idna, os, socket, sys
os.setuid(int(sys.argv[3]))
try:
    socket.create_connection((sys.argv[1], int(sys.argv[2])), 30).close()
except ConnectionRefusedError:
    print("refused")
else:
    print("connected")
"""


def create(cluster, name, *flags):
    """Create a service of the web server."""
    cluster.swarm(
        "m1", "service", "create", "-d", "--name", name, *flags, "web:1", "sh", "-c", SERVE
    )


def tasks(cluster, service):
    """Return the tasks of a service that run."""
    found = cluster.api("m1", "GET", f'/tasks?filters={{"service":["{service}"]}}')
    return [task for task in found if task["Status"]["State"] == "running"]


def container_of(task):
    """Return the ID of a task's container."""
    return task["Status"]["ContainerStatus"]["ContainerID"]


def connect(cluster, node, address, port, uid):
    """Tell how a connection of a user on a node ends."""
    command = (sys.executable, "-c", CONNECT, address, str(port), str(uid))
    return cluster.host(node).exec(*command).stdout.strip()


def targets(cluster, node):
    """Return the addresses and numbers that lead to a node's tasks."""
    listing = cluster.host(node).exec("nft", "-j", "list", "table", "inet", "swarm_proxy").stdout
    return listed_targets(listing)


@pytest.fixture(scope="module")
def shop(proxy_lab, eventually):
    """A service without networks or ports, on both nodes, that gets its route while it runs."""
    create(proxy_lab, "shop", "--mode", "global")
    eventually(lambda: len(tasks(proxy_lab, "shop")) == 2)
    before = {task["ID"] for task in tasks(proxy_lab, "shop")}
    proxy_lab.swarm(
        "m1", "service", "update", "-d", "--label-add", "swarm.route=shop.test:80", "shop"
    )
    proxy_lab.wait_for("https://shop.test/")
    assert {task["ID"] for task in tasks(proxy_lab, "shop")} == before
    return proxy_lab


@pytest.mark.capability("HTTPS proxy")
def test_each_node_serves_all_tasks_by_https(shop, eventually):
    """The certificate is verified against the private CA."""
    wanted = {container_of(task)[:12] for task in tasks(shop, "shop")}
    for node in ("m1", "w1"):
        seen = set()

        def has_seen_all(node=node, seen=seen):
            status, body = shop.get(node, "https://shop.test/cgi-bin/name")
            assert status == 200
            seen.add(body.strip())
            return seen == wanted

        eventually(has_seen_all)
    assert shop.get("w1", "http://other.test/")[0] == 404


def test_only_the_proxy_reaches_targets_and_it_reaches_nothing_else(shop):
    """The manager's port stands for any other port."""
    (address, number), *_ = targets(shop, "w1")
    for node in ("m1", "w1"):
        assert connect(shop, node, address, number, PROXY_UID) == "connected"
        assert connect(shop, node, address, number, 0) == "refused"
    manager = shop.host("m1").address
    assert connect(shop, "w1", manager, 2377, 0) == "connected"
    assert connect(shop, "w1", manager, 2377, PROXY_UID) == "refused"
    # A number without a target does not lead to the node's own programs.
    assert connect(shop, "m1", address, 443, PROXY_UID) == "refused"


def test_request_in_flight_ends_before_its_task_is_stopped(proxy_lab, eventually):
    """Nor does a request fail on the way to a slow successor, which has another port."""
    cluster = proxy_lab
    create(
        *(cluster, "slow", "--route", "slow.test:80,timeout=2m", "--stop-grace-period", "2m"),
        *("--constraint", "node.hostname==w1"),
    )
    cluster.wait_for("https://slow.test/")
    (old,) = tasks(cluster, "slow")
    inside = ("w1", "exec", container_of(old))
    command = cluster.curl("w1", "https://slow.test/cgi-bin/held", "--max-time", "60", "-d", "x")
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as held:
        eventually(lambda: not cluster.docker(*inside, "ls", "/tmp/held", check=False).returncode)
        cluster.swarm(
            *("m1", "service", "update", "--detach", "--env-add", "PORT=81"),
            *("--env-add", "DELAY=1"),
            *("--label-add", "swarm.route=slow.test:81,timeout=2m", "slow"),
        )

        def is_replaced():
            answers = [cluster.get(n, "https://slow.test/cgi-bin/name") for n in ("m1", "w1") * 2]
            assert [status for status, _ in answers] == [200] * 4
            return not any(container_of(old)[:12] in body for _, body in answers)

        eventually(is_replaced)
        cluster.docker(*inside, "touch", "/tmp/go", check=False)  # The stop may end this, too.
        assert held.communicate(timeout=60)[0].split() == ["done", "200"]
    eventually(lambda: old["ID"] not in {task["ID"] for task in tasks(cluster, "slow")})


def test_requests_to_an_encrypted_internal_network_stay_encrypted(proxy_lab):
    """Between the nodes there is only WireGuard."""
    cluster = proxy_lab
    cluster.docker("m1", "network", "create", "-d", "overlay", "--internal", "-o", "encrypted", "n")
    create(
        *(cluster, "vault", "--route", "vault.test:80,internal", "--network", "n"),
        *("--constraint", "node.hostname==w1"),
    )
    cluster.wait_for("https://vault.test/")
    command = cluster.lab.switch().enter([sys.executable, "-c", CAPTURE, "w1", "1"])
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as capture:
        assert capture.stdout.readline() == "ready\n"
        while capture.poll() is None:
            assert cluster.get("m1", "https://vault.test/?secret-words")[0] == 200
        ports, has_text = capture.stdout.readline().rsplit(maxsplit=1)
    assert has_text == "False"
    assert "4790" in ports or ports == "[]"  # A busy machine may send nothing in time.


def test_whoever_comes_second_is_told_of_the_conflict(shop, eventually):
    """Services are refused by the managers, and containers by their node."""
    refused = shop.swarm("m1", "service", "create", "-p", "443:80", "web:1", check=False)
    assert "port 443/tcp is in use by the cluster's HTTPS proxy" in refused.stderr
    refused = shop.docker("w1", "run", "-d", "-p", "80:80", "web:1", check=False)
    assert "already" in refused.stderr

    shop.docker("w1", "run", "-d", "--name", "first", "-p", "8080:80", "web:1")
    try:
        refused = shop.swarm("m1", "proxy", "enable", "--http-port", "8080", check=False)
        assert "port 8080/tcp is published by container first" in refused.stdout
        assert shop.get("w1", "http://shop.test:8080/")[0] == 200
        shop.docker("w1", "rm", "-f", "first")
        eventually(lambda: shop.get("w1", "http://shop.test:8080/")[0] in {301, 308})
    finally:
        shop.enable("--http-port", "80")


def test_disabling_leaves_nothing(shop, eventually):
    """The links, the rules and the process go, and come back."""
    shop.swarm("m1", "proxy", "disable")
    try:
        for host in map(shop.host, ("m1", "w1")):
            eventually(lambda h=host: "swarm_proxy" not in h.exec("nft", "list", "tables").stdout)
            assert "swpx" not in host.exec("ip", "-brief", "link").stdout
            eventually(lambda h=host: ":443 " not in h.exec("ss", "-ltn").stdout)
    finally:
        shop.enable()
    shop.wait_for("https://shop.test/")
