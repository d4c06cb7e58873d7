"""Strangers on a manager's ports: the manager goes on serving."""

import re
import subprocess
import sys
import time
from pathlib import Path

import pytest

from overlay.hostfirewall.manager_port_rules import MEMBER_CONNECTIONS_MAX

CROWD = 15_000
MEMORY_MIB_MAX = 130
MEMORY_MIB_LEFT_MAX = 20

# Opens connections and holds those that it gets until its input ends: half say nothing, half begin
# TLS.
_CROWD = """
import resource, socket, sys
address, port, count = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
resource.setrlimit(resource.RLIMIT_NOFILE, (count + 100,) * 2)
held = []
for number in range(count):
    try:
        held.append(socket.create_connection((address, port), timeout=60))
        if number % 2:
            held[-1].sendall(bytes.fromhex("160301"))
    except ConnectionError:
        pass
def is_open(one):
    one.setblocking(False)
    try:
        return one.recv(1, socket.MSG_PEEK) != b""
    except BlockingIOError:
        return True
    except ConnectionError:
        return False
# On a slow machine the manager may have closed all of them by now, at its handshake timeout.
print(len(held), sum(map(is_open, held)), flush=True)
sys.stdin.read()
"""


@pytest.fixture(scope="module")
def pair(make_cluster, eventually):
    """Two managers, a worker that is a crowd, and a host that wants to join."""
    cluster = make_cluster("t1s", 2, 2, is_formed=False)
    cluster.init("m1")
    cluster.join("m2", "m1", cluster.tokens("m1")["Manager"])
    cluster.join("w1", "m1", cluster.tokens("m1")["Worker"])
    # Until the manager's firewall knows the worker, it also lets it in as a stranger.
    listed = re.compile(rf"set sw_members4 {{[^}}]*\b{re.escape(cluster.host('w1').address)}\b")
    eventually(lambda: listed.search(cluster.host("m1").exec("nft", "list ruleset").stdout))
    return cluster


def memory_mib(host):
    """Return the private memory of a host's daemon.

    VmRSS would also count library code, which grows whenever the daemon first runs a part of it.
    """
    status = Path(f"/proc/{host.daemon.pid}/status").read_text()
    return int(re.search(r"RssAnon:\s+(\d+) kB", status)[1]) / 1024


def leader_of(cluster):
    """Return who leads."""
    found = cluster.nodes("m2").items()
    return [name for name, node in found if node.get("ManagerStatus", {}).get("Leader")]


@pytest.mark.parametrize("port", [2377, 2378])
def test_fifteen_thousand_connections(pair, port):
    """Few of them come about, also of a node of the cluster; memory and leader stay what they were.

    Meanwhile managers talk, users are answered, and a node may join.
    """
    host = pair.host("w1")
    before, leader = memory_mib(pair.host("m1")), leader_of(pair)
    crowd = subprocess.Popen(
        host.enter([sys.executable, "-c", _CROWD, pair.host("m1").address, str(port), str(CROWD)]),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    with crowd:
        accepted, still_open = map(int, crowd.stdout.readline().split())
        assert accepted > 0
        assert still_open <= MEMBER_CONNECTIONS_MAX
        assert memory_mib(pair.host("m1")) <= MEMORY_MIB_MAX
        for name in ("m1", "m2"):
            states = {n: node["Status"]["State"] for n, node in pair.nodes(name).items()}
            assert set(states.values()) == {"ready"}, states
        service = ("service", "create", "-d", "--name", f"during-{port}", "--replicas", "0", "bb")
        pair.docker("m2", *service)
        pair.join("w2", "m1", pair.tokens("m2")["Worker"])
        assert pair.state("w2") == "active"
        assert leader_of(pair) == leader
        crowd.stdin.close()
        crowd.wait(30)
    deadline = time.monotonic() + 60
    while (after := memory_mib(pair.host("m1"))) > before + MEMORY_MIB_LEFT_MAX:
        assert time.monotonic() < deadline, f"RssAnon grew from {before:.1f} to {after:.1f} MiB"
        time.sleep(0.1)
    pair.docker("w2", "swarm", "leave")
    pair.docker("m1", "node", "rm", pair.nodes("m1")["w2"]["ID"])
    leaders = [n for n, node in pair.nodes("m2").items() if node.get("ManagerStatus")]
    assert sorted(leaders) == ["m1", "m2"]
    assert f"during-{port}" in pair.docker("m1", "service", "ls").stdout
