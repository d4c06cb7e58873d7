"""The node's copy of the cluster's networks, and what updates change in it."""

from __future__ import annotations

from msgspec import structs

from overlay.loadbalancer.backends import NOTHING, Offer, offer_of
from overlay.state import EndpointChange, NetworkState
from overlay.vxlan import forwarding, paths
from proto.ids import NetworkID, NodeID
from proto.networking.networks import (
    Endpoint,
    NetworkUpdate,
    OverlayNetwork,
    OverlayPeer,
    ServiceAddress,
    Subnet,
)

NET = NetworkID("net")
HERE, THERE = NodeID("here"), NodeID("there")
NETWORK = OverlayNetwork(id=NET, name="app", vni=4097, subnets=(Subnet(cidr="10.0.1.0/24"),))
WEB = ServiceAddress(id="web", network_id=NET, names=("web",), addresses=("10.0.1.2", "fd00::2"))
PEERS = tuple(
    OverlayPeer(node_id=node_id, address=address)
    for node_id, address in ((HERE, "192.0.2.1"), (THERE, "192.0.2.2"))
)


def endpoint(name: str, *addresses: str, node: NodeID = THERE, is_serving: bool = True) -> Endpoint:
    """Make an endpoint of the service."""
    return Endpoint(
        id=name,
        network_id=NET,
        node_id=node,
        addresses=addresses,
        service_id="web",
        is_serving=is_serving,
    )


def known(*endpoints: Endpoint) -> NetworkState:
    """Make a state with the network, the service and some endpoints."""
    state = NetworkState()
    state.apply(
        NetworkUpdate(
            version=1,
            is_complete=True,
            networks=(NETWORK,),
            services=(WEB,),
            peers=PEERS,
            endpoints=endpoints,
        )
    )
    state.check()
    return state


def test_same_update_again_changes_nothing() -> None:
    """The managers may repeat themselves."""
    state = known(endpoint("a", "10.0.1.10"))
    update = NetworkUpdate(version=2, endpoints=(endpoint("b", "10.0.1.11"),), services=(WEB,))
    state.apply(update)

    changes = state.apply(update)

    assert (changes.networks, changes.peers, changes.ports, changes.endpoints) == (
        set(),
        set(),
        set(),
        {},
    )
    assert not any(changes.services.values())


def test_a_node_that_goes_down_is_reached_as_before() -> None:
    """Nobody compares whole networks with the kernel for that."""
    state = known()
    down = structs.replace(PEERS[1], is_down=True)

    changes = state.apply(NetworkUpdate(version=2, peers=(down,)))
    back = state.apply(NetworkUpdate(version=3, peers=(PEERS[1],)))
    moved = state.apply(
        NetworkUpdate(version=4, peers=(structs.replace(down, address="192.0.2.9"),))
    )

    assert (changes.peers, changes.down) == (set(), {THERE})
    assert (back.peers, back.down) == (set(), set())
    assert (moved.peers, moved.down) == ({THERE}, {THERE})


def test_complete_update_forgets_what_it_does_not_name() -> None:
    """Networks, peers, endpoints and services alike."""
    state = known(endpoint("a", "10.0.1.10"))

    changes = state.apply(NetworkUpdate(version=2, is_complete=True))

    state.check()
    assert (state.networks, state.peers, state.endpoints, state.services) == ({}, {}, {}, {})
    assert changes.endpoints == {NET: [EndpointChange(endpoint("a", "10.0.1.10"), None)]}


def test_endpoint_that_stops_serving_leaves_the_service_and_stays_reachable() -> None:
    """It drains: the address behind the service goes, the way to it stays."""
    a, b = endpoint("a", "10.0.1.10", "fd00::a"), endpoint("b", "10.0.1.11", "fd00::b")
    state = known(a, b)
    before = offer_of(state, NET, "web", NOTHING)

    changes = state.apply(
        NetworkUpdate(
            version=2, endpoints=(endpoint("a", "10.0.1.10", "fd00::a", is_serving=False),)
        )
    )

    state.check()
    assert before == Offer(
        {"10.0.1.2": ("10.0.1.10", "10.0.1.11"), "fd00::2": ("fd00::a", "fd00::b")}
    )
    after = offer_of(state, NET, "web", before)
    assert after == Offer({"10.0.1.2": ("10.0.1.11",), "fd00::2": ("fd00::b",)})
    present, desired = forwarding.wanted_of(state, NET, HERE, changes.endpoints[NET])
    assert present == desired


def test_entries_lead_to_other_nodes_only() -> None:
    """One forwarding entry for an endpoint, one neighbour for each of its addresses."""
    state = known(endpoint("a", "10.0.1.10", "fd00::a"), endpoint("b", "10.0.1.11", node=HERE))
    mac = bytes.fromhex("02420a00010a")

    entries = forwarding.wanted(state, NET, HERE)

    assert entries == {
        mac: bytes([192, 0, 2, 2]),
        bytes([10, 0, 1, 10]): mac,
        bytes.fromhex("fd00000000000000000000000000000a"): mac,
    }


def test_a_node_of_the_other_ip_version_keeps_no_entry_of_others_away() -> None:
    """The kernel refuses such an entry, and with it the whole update would fail."""
    state = known(endpoint("a", "10.0.1.10"), endpoint("c", "10.0.1.12", node=NodeID("other")))
    before = forwarding.wanted(state, NET, HERE)
    assert len(before) == 2
    other = OverlayPeer(node_id=NodeID("other"), address="2001:db8::9")
    state.apply(NetworkUpdate(version=2, peers=(other,)))

    assert before == forwarding.wanted(state, NET, HERE)
    assert list(paths.map_destinations(state, HERE)) == [THERE]


def test_address_that_another_endpoint_has_by_now_is_kept() -> None:
    """The successor came first, and then its predecessor's removal."""
    state = known(endpoint("old", "10.0.1.10"))
    state.apply(NetworkUpdate(version=2, endpoints=(endpoint("new", "10.0.1.10"),)))

    changes = state.apply(NetworkUpdate(version=3, removed_endpoints=((NET, "old"),)))

    state.check()
    present, desired = forwarding.wanted_of(state, NET, HERE, changes.endpoints[NET])
    assert present == desired
    assert forwarding.changes(present, desired, 7) == []


def test_the_entries_of_a_node_that_goes_with_its_last_endpoint_are_deleted() -> None:
    """Its address is not known any more, but what leads there is."""
    state = known(endpoint("a", "10.0.1.10"))
    before = forwarding.wanted(state, NET, HERE)

    changes = state.apply(
        NetworkUpdate(version=2, removed_endpoints=((NET, "a"),), removed_peers=(THERE,))
    )

    present, desired = forwarding.wanted_of(state, NET, HERE, changes.endpoints[NET])
    assert (present.keys(), desired) == (before.keys(), {})


def test_entries_need_only_the_addresses_of_their_networks_nodes(monkeypatch) -> None:
    """Otherwise each check costs the number of networks times that of all nodes."""
    state, asked = known(endpoint("a", "10.0.1.10")), []
    state.apply(NetworkUpdate(version=2, peers=(OverlayPeer(node_id="idle", address="192.0.2.9"),)))

    def map_destinations(state, own, concerned, **options):
        asked.append(concerned)
        return paths.map_destinations(state, own, concerned, **options)

    monkeypatch.setattr(forwarding, "map_destinations", map_destinations)
    assert len(forwarding.wanted(state, NET, HERE)) == 2
    assert asked == [{THERE}]
