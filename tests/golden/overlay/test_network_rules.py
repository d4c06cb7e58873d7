"""The texts of overlay networks that nftables gets. `SWARM_REWRITE=1` renews them."""

from __future__ import annotations

import pytest

from overlay.instance import Instance
from overlay.loadbalancer import service_rules
from overlay.ports import mesh_rules
from overlay.ports.mesh_rules import PortRoute
from overlay.vxlan import underlay_rules
from proto.ids import NodeID
from proto.networking.networks import OverlayPeer
from tests.golden.overlay.test_rules import compare

OWN = Instance()
WEB, API, SIX = "10.0.1.2", "10.0.1.3", "fd00::2"
A, B, C = "10.0.1.10", "10.0.1.11", "10.0.1.12"
NODES = ["192.0.2.7", "192.0.2.10", "2001:db8::1"]

CHANGES: dict[str, tuple[service_rules.Services, service_rules.Services]] = {
    "first": ({}, {WEB: (A, B), API: (), SIX: ("fd00::10",)}),
    "grow": ({WEB: (A,)}, {WEB: (A, B, C)}),
    "shrink": ({WEB: (A, B, C)}, {WEB: (C, B)}),
    "replace": ({WEB: (A, B)}, {WEB: (A, C)}),
    "last-backend-gone": ({WEB: (A,)}, {WEB: ()}),
    "remove": ({WEB: (A, B), API: ()}, {API: ()}),
    "many": ({}, {WEB: tuple(f"10.0.1.{number}" for number in range(10, 21))}),
}


def test_service_table() -> None:
    """The table in a container's namespace, before it has services."""
    compare("services-table", service_rules.table_text())


@pytest.mark.parametrize("name", sorted(CHANGES))
def test_service_changes(name: str) -> None:
    """Transactions in order, separated by a line."""
    text = "# ---- next transaction\n".join(
        transaction.text() for transaction in service_rules.changes(*CHANGES[name])
    )
    compare(f"services-{name}", text)


def test_underlay_table() -> None:
    """Who may send VXLAN packets to the node, and which containers have no way out."""
    text = underlay_rules.table_text(OWN, 4789) + underlay_rules.nodes_text(OWN, NODES[:1], NODES)
    text += underlay_rules.confined_text(OWN, ["172.18.0.2"])
    compare("underlay", text + underlay_rules.sources_text(OWN, {"swc1": "172.18.0.2"}))


PEERS = [
    OverlayPeer(node_id=NodeID(f"node{n}"), address=f"192.0.2.{n}", mesh_address=f"198.18.0.{n}")
    for n in (1, 2)
]
WEB_PORT, DNS_PORT = (8080, "tcp"), (53, "udp")
HERE_AND_THERE = PortRoute(own=2, others=(("198.18.0.2", 1), ("198.18.0.3", 2)))
THERE = PortRoute(own=0, others=(("198.18.0.2", 1),))
HERE = PortRoute(own=1, others=())
MESH_CHANGES: dict[str, tuple[dict[mesh_rules.Key, PortRoute], dict[mesh_rules.Key, PortRoute]]] = {
    "publish": ({}, {WEB_PORT: HERE_AND_THERE, DNS_PORT: THERE}),
    "unpublish": ({WEB_PORT: HERE_AND_THERE, DNS_PORT: HERE}, {}),
    "move-here": ({WEB_PORT: THERE}, {WEB_PORT: HERE}),
    "masquerade": ({WEB_PORT: HERE}, {WEB_PORT: PortRoute(own=1, others=(), is_masqueraded=True)}),
}


def test_mesh_tables() -> None:
    """How packets of published ports go between the nodes."""
    compare("mesh", mesh_rules.table_text(OWN) + mesh_rules.peers_text(OWN, PEERS))


@pytest.mark.parametrize("name", sorted(MESH_CHANGES))
def test_mesh_changes(name: str) -> None:
    """Transactions in order, separated by a line."""
    text = "# ---- next transaction\n".join(mesh_rules.port_changes(OWN, *MESH_CHANGES[name]))
    compare(f"mesh-{name}", text)


def test_mesh_restated() -> None:
    """After a restart: a port that is published no more has its chain still."""
    texts = mesh_rules.restated(OWN, {WEB_PORT, DNS_PORT}, {WEB_PORT: HERE_AND_THERE})
    compare("mesh-restated", "# ---- next transaction\n".join(texts))


def test_what_is_no_address_never_gets_into_the_rules():
    """Nftables would take the rest of such a text for commands."""
    peer = OverlayPeer(
        node_id=NodeID("n"), address="192.0.2.9 }; flush ruleset", mesh_address="198.18.0.9"
    )
    with pytest.raises(ValueError, match="flush"):
        mesh_rules.peers_text(OWN, [peer])
