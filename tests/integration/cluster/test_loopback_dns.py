"""Containers resolve names on a host whose only name server is on its loopback."""

import sys

# Answers every query with 192.0.2.7, for at most ten minutes.
SERVER = r"""
import os, signal, socket
server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))
if os.fork():
    raise SystemExit
os.closerange(0, 3)
signal.alarm(600)
while True:
    query, client = server.recvfrom(512)
    question = query[12 : query.index(0, 12) + 5]
    record = bytes.fromhex("c00c 0001 0001 00000001 0004 c0000207")
    server.sendto(query[:2] + bytes.fromhex("8180 0001 0001 0000 0000") + question + record, client)
"""
LOOKUP = ("sh", "-c", "cat /etc/resolv.conf; busybox nslookup -type=a db.corp.example")


def test_names_resolve_with_and_without_networks(make_cluster, rootfs, eventually):
    """On the default bridge, on a network and in a task; also after a restart of the daemon."""
    cluster = make_cluster("dns", 1, 0, is_formed=True)
    host = cluster.host("m1")
    host.exec(sys.executable, "-c", SERVER)
    host.exec(
        "sh",
        "-ec",
        "printf 'nameserver 127.0.0.1\\nsearch corp.example\\n' >/run/resolv.conf; "
        "mount --bind /run/resolv.conf /etc/resolv.conf",
    )
    cluster.docker("m1", "import", str(rootfs), "bb:1")
    cluster.docker("m1", "network", "create", "own")
    for network in ("bridge", "own"):
        run = ("run", "-d", "--stop-timeout=0", f"--name={network}", f"--network={network}")
        cluster.docker("m1", *run, "bb:1", "sleep", "999")
    create = ("service", "create", "--name=task", "--stop-grace-period=0s")
    cluster.swarm("m1", *create, "bb:1", "sleep", "999")

    def all_resolve():
        names = cluster.docker("m1", "ps", "-q", check=False).stdout.split()
        outputs = [cluster.docker("m1", "exec", one, *LOOKUP, check=False).stdout for one in names]
        return ["search corp.example" in one and "192.0.2.7" in one for one in outputs] == [
            True
        ] * 3

    eventually(all_resolve)
    cluster.docker("m1", "network", "connect", "own", "bridge")
    cluster.docker("m1", "network", "disconnect", "own", "bridge")
    assert all_resolve()
    cluster.lab.kill_daemon("m1")
    cluster.lab.start("m1")
    eventually(all_resolve)
    cluster.docker("m1", "rm", "-f", "bridge", "own")
