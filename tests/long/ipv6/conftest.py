"""A lab whose hosts have only IPv6, behind a router with a name server and a registry.

The servers have a global address outside the hosts' subnet, as on the internet. The name server is
at a link-local address, as routers announce it.
"""

import contextlib
import re
import socket
import socketserver
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from lab.image import make_rootfs_tar
from lab.processes import run
from overlay.kernel import netns
from resolver import message
from tests.integration.cluster.conftest import Cluster
from tests.support import needs
from tests.support.labnames import own_name
from tests.support.mockregistry import MockRegistry

ADDRESSES = {"m1": "2001:db8:77::1", "m2": "2001:db8:77::2", "w1": "2001:db8:77::3"}
SPARE_ADDRESS = "2001:db8:77::4"
SERVER = "2001:db8:99::1"
IMAGE = "dual.test:5000/web:1"
_ZONE = {"dual.test": ("192.0.2.1", SERVER), "old.test": ("192.0.2.1",)}
_SERVE = ["sh", "-c", "trap 'exit 0' TERM; httpd -f -p ${LISTEN:-80} -h /www & wait"]
_ROUTER = f"""
echo 0 >/proc/sys/net/ipv6/conf/switch/disable_ipv6
for address in 2001:db8:77::fe fe80::1 {SERVER}; do ip addr add $address/64 dev switch nodad; done
"""
_HOST = """
ip -4 addr flush dev eth0
echo 0 >/proc/sys/net/ipv6/conf/eth0/disable_ipv6
ip addr add $0/64 dev eth0 nodad
ip -6 route add default via fe80::1 dev eth0
echo 'nameserver fe80::1%eth0' >/run/resolv.conf
mount --bind /run/resolv.conf /etc/resolv.conf
"""


class _NameServer(socketserver.BaseRequestHandler):
    def handle(self):
        data, channel = self.request
        query = message.read_query(data)
        known = _ZONE.get(b".".join(message.labels_of(query.name)).decode(), ())
        family = socket.AF_INET6 if query.kind == message.AAAA else socket.AF_INET
        records = [
            message.address_record(socket.inet_pton(family, address), 60)
            for address in known
            if (":" in address) == (query.kind == message.AAAA)
        ]
        code = message.NO_ERROR if known else message.NO_SUCH_NAME
        answer = message.write_answer(query, code, b"".join(records), len(records))
        channel.sendto(answer, self.client_address)


class _UDPServer(socketserver.UDPServer):
    address_family = socket.AF_INET6


def _open_sockets(switch):
    """Return the name server and a listener. The calling thread stays in their namespace."""
    with Path(f"/proc/{switch.pid}/ns/net").open("rb") as namespace:
        netns.enter_namespace(namespace.fileno())
    listener = socket.create_server((SERVER, 5000), family=socket.AF_INET6)
    return _UDPServer(("fe80::1", 53, 0, socket.if_nametoindex("switch")), _NameServer), listener


@contextlib.contextmanager
def _run_servers(lab):
    run(lab.switch().enter(["sh", "-ec", _ROUTER]))
    with ThreadPoolExecutor(1) as pool:
        dns, listener = pool.submit(_open_sockets, lab.switch()).result()
    make_rootfs_tar(rootfs := lab.data / "rootfs.tar")
    registry = MockRegistry()
    registry.image("1", [rootfs.read_bytes()], {"Cmd": _SERVE})
    with dns, registry.serving(listener):
        threading.Thread(target=dns.serve_forever).start()
        try:
            yield
        finally:
            dns.shutdown()


def read_join_command(cluster, role, manager="m1"):
    """Return the arguments of the command that a manager prints."""
    printed = cluster.swarm(manager, "join-token", role).stdout
    return re.search(r"swarm (join --token .*)", printed)[1].split()


@pytest.fixture(scope="module")
def cluster():
    """The nodes m1, m2 and w1, which were given no address flags; w2 has not joined."""
    needs.root()
    cluster = Cluster(own_name("ipv6"), 2, 2, is_formed=False)
    try:
        with _run_servers(cluster.lab):
            for name, address in {**ADDRESSES, "w2": SPARE_ADDRESS}.items():
                host = cluster.host(name)
                host.kill_daemon("TERM")
                host.exec("sh", "-ec", _HOST, address)
                host.start_daemon("--insecure-registry=dual.test:5000")
            docker = "ip link add docker0 up type bridge; ip addr add 172.17.0.1/16 dev docker0"
            cluster.host("m1").exec("sh", "-ec", docker)
            cluster.swarm("m1", "init")
            cluster.swarm("m2", *read_join_command(cluster, "manager"))
            cluster.swarm("w1", *read_join_command(cluster, "worker"))
            yield cluster
    finally:
        cluster.lab.down()
