"""Which tracked connections are forgotten when tasks and nodes go."""

from ipaddress import IPv4Interface, ip_address

import msgspec

from overlay.loadbalancer.stale_connections import Tracker, deserted
from overlay.names import ipv6_of
from overlay.state import NetworkState
from proto.ids import NetworkID, NodeID
from proto.networking.networks import Endpoint, NetworkUpdate, OverlayPeer

NET, OTHER = NetworkID("net"), NetworkID("other")
CLIENT, HOME = "/run/client", 7
PEER = OverlayPeer(node_id=NodeID("w"), address="192.0.2.2", mesh_address="100.64.0.2/16")


def endpoint(name, address, node="w", network=NET, service="web"):
    """Return a task's place on a network."""
    return Endpoint(
        id=name,
        network_id=network,
        node_id=NodeID(node),
        addresses=(address,),
        service_id=service,
    )


def after(state, **changes):
    """Apply an update; return what is to be forgotten by a container on the network `net`."""
    update = NetworkUpdate(version=state.version + 1, **changes)
    return deserted(state, state.apply(update), {NET: [CLIENT]}, HOME)


def known():
    """Return a state with tasks on two nodes, a stand-alone container, and another network."""
    state = NetworkState()
    endpoints = (
        endpoint("a", "10.0.1.2"),
        endpoint("b", "10.0.1.3", "v"),
        endpoint("alone", "10.0.1.4", service=""),
        endpoint("c", "10.0.2.2", network=OTHER),
    )
    assert after(state, peers=(PEER,), endpoints=endpoints) == {}
    return state


def test_all_connections_to_a_task_that_is_gone():
    """Only where containers are on its network."""
    state = known()
    gone = after(state, removed_endpoints=((NET, "a"), (NET, "alone"), (OTHER, "c")))
    assert gone == {Tracker(CLIENT, are_gone=True): {ip_address("10.0.1.2")}}


def test_a_task_that_only_stops_serving_keeps_its_connections():
    """It drains."""
    state = known()
    draining = msgspec.structs.replace(endpoint("a", "10.0.1.2"), is_serving=False)
    assert after(state, endpoints=(draining,)) == {}


def test_attempts_to_reach_a_node_that_is_down():
    """Containers forget those to its tasks, and the node itself those by the routing mesh."""
    state = known()
    down = msgspec.structs.replace(PEER, is_down=True)
    on_mesh = {ip_address("100.64.0.2"), ipv6_of(IPv4Interface(PEER.mesh_address)).ip}
    assert after(state, peers=(down,)) == {
        Tracker(CLIENT, are_gone=False): {ip_address("10.0.1.2")},
        Tracker(HOME, are_gone=False): on_mesh,
    }
    assert after(state, peers=(down,)) == {}
    assert after(state, peers=(PEER,)) == {}
