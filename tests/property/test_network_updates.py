"""Updates of the cluster's networks may be applied one after the other, or together."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from overlay.state import NetworkState
from proto.ids import NetworkID, NodeID
from proto.networking.networks import (
    Endpoint,
    MeshPort,
    NetworkUpdate,
    OverlayNetwork,
    OverlayPeer,
    ServiceAddress,
    merged,
)

NETWORKS = st.sampled_from([NetworkID("n1"), NetworkID("n2")])
NAMES = st.sampled_from(["a", "b", "c"])
PORTS = st.tuples(st.sampled_from([80, 81]), st.sampled_from(["tcp", "udp"]))
PLACES = st.tuples(NETWORKS, NAMES)


@st.composite
def updates(draw, version, *, is_complete):
    """Make an update; nothing is both changed and removed in it."""

    def split(keys):
        chosen = draw(st.dictionaries(keys, st.booleans(), max_size=4))
        present = [key for key, is_there in chosen.items() if is_there]
        return present, tuple(key for key in chosen if key not in present and not is_complete)

    networks, removed_networks = split(NETWORKS)
    endpoints, removed_endpoints = split(PLACES)
    services, removed_services = split(PLACES)
    peers, removed_peers = split(NAMES)
    ports, removed_ports = split(PORTS)
    is_there = {network_id for network_id, _ in (*endpoints, *services)}
    return NetworkUpdate(
        version=version,
        is_complete=is_complete,
        networks=tuple(
            OverlayNetwork(id=one, name=one, vni=version, subnets=()) for one in networks
        ),
        endpoints=tuple(
            Endpoint(
                id=name,
                network_id=network_id,
                node_id=NodeID("n"),
                addresses=(f"10.0.0.{ord(name)}",),
                service_id=draw(NAMES),
                is_serving=draw(st.booleans()),
            )
            for network_id, name in endpoints
        ),
        services=tuple(
            ServiceAddress(id=name, network_id=network_id, names=(f"{name}{version}",))
            for network_id, name in services
        ),
        peers=tuple(OverlayPeer(node_id=NodeID(one), address=f"{version}") for one in peers),
        ports=tuple(
            MeshPort(published_port=port, protocol=kind, target_port=version, service_id="a")
            for port, kind in ports
        ),
        removed_networks=tuple(one for one in removed_networks if one not in is_there),
        removed_endpoints=removed_endpoints,
        removed_services=removed_services,
        removed_peers=tuple(NodeID(one) for one in removed_peers),
        removed_ports=removed_ports,
    )


def content(state):
    """Return what a state holds, without the order in which it came."""
    state.check()
    whole = state.complete()
    return {
        name: sorted(map(repr, getattr(whole, name)))
        for name in ("networks", "endpoints", "services", "peers", "ports")
    } | {"version": whole.version}


@given(st.data(), st.lists(st.booleans(), min_size=2, max_size=6))
def test_updates_that_wait_are_applied_together(data, is_complete):
    """The state is the same as after one by one, whenever they can be merged."""
    one_by_one, together = NetworkState(), NetworkState()
    waiting = []
    for version, whole in enumerate(is_complete, 1):
        update = data.draw(updates(version, is_complete=whole or version == 1))
        one_by_one.apply(update)
        both = merged(waiting[-1], update) if waiting else None
        waiting[-1:] = [both] if both is not None else [*waiting[-1:], update]
    for update in waiting:
        together.apply(update)
    assert content(together) == content(one_by_one)
