"""The kernel's WireGuard carries each kind of traffic between the two VMs."""

import json
import shlex

from lab.lab import Lab
from tests.integration.cluster.traffic import MARKER, record_link
from tests.long.vm.cluster import PAGE, eventually, run


def test_route_port_and_network_use_kernel_wireguard(installed):
    """The same requests are readable without encryption, which shows that the recorder works."""
    cluster, lab = installed, Lab(installed.name)
    address = cluster.host("m1").address
    cluster.swarm("m1", "proxy", "enable", "--issuer=cluster")
    cluster.swarm("m1", "network", "create", "wire")
    for name, node, *options in (
        ("far", "w1", "--publish=7080:80", "--route=far.test:80"),
        ("near", "m1"),
    ):
        create = ("service", "create", "--no-resolve-image", "--init", "--network=wire", *options)
        cluster.swarm(
            "m1", *create, f"--name={name}", f"--constraint=node.hostname=={node}", "web:1"
        )
    header = f"Cookie: {MARKER}"
    curl = lab.outside(["curl", "-skm20", "--noproxy", "*", "-H", header])
    wget = ("exec", "near", "--", "timeout", "20", "wget", "-qO-", "--header", header, "far")
    ways = (
        lambda: run(*curl, "--connect-to", f"::{address}:", "https://far.test/", check=False),
        lambda: run(*curl, f"http://{address}:7080/", check=False),
        lambda: cluster.swarm("m1", *wget, check=False),
    )

    def count_received():
        links = json.loads(cluster.sh("w1", "ip -json -stats link show type wireguard"))
        return sum(link["stats64"]["rx"]["packets"] for link in links if link)

    def check_ways(*, is_encrypted):
        entries = "bridge fdb show dev swmesh"
        for host in ("m1", "w1"):
            eventually(lambda host=host: "198.19." in cluster.sh(host, entries), is_encrypted)
        for request in ways:
            eventually(request, PAGE)
            before = count_received()
            with record_link(lab, is_readable=not is_encrypted):
                assert request() == PAGE
            assert not is_encrypted or count_received() > before + 2

    try:
        check_ways(is_encrypted=True)
        cluster.swarm("m1", "update", "--encrypt-traffic=false")
        check_ways(is_encrypted=False)
    finally:
        cluster.swarm("m1", "update", "--encrypt-traffic=true")
    check_ways(is_encrypted=True)
    assert cluster.sh("w1", "pgrep wireguard-go", check=False) == ""
    cluster.swarm("m1", "service", "rm", "far", "near")
    cluster.swarm("m1", "network", "rm", "wire")
    cluster.swarm("m1", "proxy", "disable")


_DEVICE = """
import base64, os
from overlay.kernel.netlink import NetlinkSocket
from overlay.wireguard.devices import change_device, create_device, read_device
from overlay.wireguard.tunnel import _new_key
from overlay.wireguard.tunnel_config import TunnelPeer, plan_change

def apply(peers):
    change_device("trial", plan_change(read_device("trial"), private, 4790, peers))
    found = read_device("trial")
    assert (found.private_key, found.port) == (private, 4790)
    assert found.peers == {peer.key: peer for peer in peers}
    assert set(found.handshakes.values()) == {0}

with NetlinkSocket() as route:
    create_device(route, "trial")
assert read_device("trial").private_key == ""
private, keys = _new_key(), [base64.b64encode(os.urandom(32)).decode() for _ in range(600)]
apply([
    TunnelPeer(key, f"[2001:db8::{n:x}]:4790", (f"10.0.{n >> 8}.{n & 255}/32", f"fd53::{n:x}/128"))
    for n, key in enumerate(keys, 1)
])
apply([TunnelPeer(keys[0], "192.0.2.1:4791", ("10.9.9.9/32",), 25)])
"""


def test_kernel_takes_and_returns_many_peers(installed, host):
    """They fill several messages, and have both IP versions."""
    script = shlex.quote(_DEVICE)
    installed.sh(host, f"unshare --net /usr/lib/swarm/bin/python3 -I -c {script}")
