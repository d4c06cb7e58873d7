"""The kernel's WireGuard carries each kind of traffic between the two VMs."""

import json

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
