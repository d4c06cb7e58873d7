"""The addresses on the proxies' links, and the targets that a node translates."""

import itertools

import pytest

from overlay.instance import Instance
from overlay.proxy import rules
from proto.networking.networks import OverlayPeer, mesh_network, proxy_address, proxy_network
from proto.routing.proxy import ProxyAccess, Target

OWN = OverlayPeer(node_id="n1", address="192.0.2.1", mesh_address="198.18.1.2")


def test_clusters_that_share_a_machine_share_no_network():
    """Their data-path ports are at least three apart."""
    networks = [
        network
        for port in (1024, 4786, 4789, 4792, 4795, 49_151)
        for network in (
            mesh_network(port),
            proxy_network(port),
            proxy_network(port, is_encrypted=True),
        )
    ]
    assert not any(a.overlaps(b) for a, b in itertools.combinations(networks, 2))


@pytest.mark.parametrize("mesh_address", ["", "198.18.255.255", "240.64.0.1"])
def test_node_without_a_fitting_mesh_address_has_none_on_the_links(mesh_address):
    """The last one is of a cluster that had another port before it was restored."""
    assert proxy_address(mesh_address, 4789) == ""


def test_target_needs_its_number_and_its_container():
    """One on the host's network leads to the node itself."""
    targets = (
        Target(container_id="a", port=80, number=2000),
        Target(container_id="a", port=81),
        Target(container_id="gone", port=80, number=2001),
        Target(container_id="b", port=80, number=2002, is_encrypted=True),
        Target(container_id="c", port=90, number=2003, is_on_host=True),
    )
    containers = {"a": "172.18.0.2", "b": "172.18.0.3"}
    assert rules.translations(ProxyAccess(targets=targets), OWN, 4789, containers) == {
        ("253.0.1.2", 2000): ("172.18.0.2", 80),
        ("253.1.1.2", 2002): ("172.18.0.3", 80),
        ("253.0.1.2", 2003): ("253.0.1.2", 90),
    }


def test_only_changed_targets_are_written():
    """An element that leads elsewhere is replaced within the transaction."""
    kept = {("253.0.1.2", 2000): ("172.18.0.2", 80)}
    before, after = (kept | {("253.0.1.2", 2001): (f"172.18.0.{n}", 80)} for n in (3, 4))
    assert rules.targets_text(Instance(), kept, kept) == ""
    assert rules.targets_text(Instance(), before, after).splitlines() == [
        "delete element inet swarm_proxy sw_targets { 253.0.1.2 . 2001 }",
        "add element inet swarm_proxy sw_targets { 253.0.1.2 . 2001 : 172.18.0.4 . 80 }",
    ]
