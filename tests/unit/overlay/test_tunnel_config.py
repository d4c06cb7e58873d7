"""What the nodes' WireGuard devices are told."""

import base64

import pytest

from overlay.wireguard import messages
from overlay.wireguard.tunnel_config import (
    DeviceChange,
    DeviceState,
    TunnelPeer,
    ask_peers,
    plan_change,
    tunnel_peers,
)
from proto.ids import NodeID
from proto.networking.networks import OverlayPeer, tunnel_ends
from proto.objects import DATA_PATH_PORT


def peer(number, **more):
    """Make a node with that number."""
    fields = {"mesh_address": f"198.18.0.{number}", "tunnel_key": f"key{number}", **more}
    return OverlayPeer(node_id=NodeID(f"node{number}"), address=f"192.0.2.{number}", **fields)


def ends(port=DATA_PATH_PORT, **more):
    """Return the ends of the second node's tunnels."""
    return [(one.key, one.port, one.address) for one in tunnel_ends(peer(2, **more), port)]


def test_each_slot_has_a_port_and_an_address():
    """The first end is the one to send to."""
    first, second = ("a", 4790, "198.19.0.2"), ("b", 4791, "198.19.128.2")
    assert ends(tunnel_key="a", spare_tunnel_key="b") == [first, second]
    assert ends(tunnel_key="b", spare_tunnel_key="a", tunnel_slot=1) == [second, first]
    assert ends(tunnel_key="b", tunnel_slot=1) == [second]


@pytest.mark.parametrize("more", [{"tunnel_key": ""}, {"mesh_address": ""}])
def test_a_node_without_key_or_address_has_no_tunnel(more):
    """It is not on the encrypted networks."""
    assert ends(**more) == []


def test_a_small_mesh_has_room_for_1023_nodes():
    """Clusters that share machines have small ones."""
    (*_, last), (key, *_) = ends(20_000, mesh_address="244.226.3.255")[0], ends()[0]
    assert (last, key) == ("244.226.11.255", "key2")
    assert ends(20_000, mesh_address="244.226.4.0") == []


def test_only_the_ends_in_use_are_kept_open():
    """A former key would otherwise never be idle, and so never be removed."""
    nodes = {one.node_id: one for one in (peer(2, spare_tunnel_key="spare"), peer(3))}
    peers = tunnel_peers(nodes, NodeID("x"), DATA_PATH_PORT, {"node2"})
    kept = {end.key: end.keepalive_seconds for end in ask_peers(peers, (), is_in_use=True)}
    assert kept == {"key2": 25, "spare": 0, "key3": 0}
    assert not any(end.keepalive_seconds for end in ask_peers(peers, (), is_in_use=False))


def test_only_differences_are_set():
    """The port and the addresses of peers that stay are not restated, which would drop packets."""
    names = ("same", "asked", "moved", "gone")
    state = DeviceState("private", 4790, {n: TunnelPeer(n, "h:1", (f"{n}/32",)) for n in names})
    endpoints = {"same": "h:1", "asked": "h:1", "moved": "h:2", "new": "h:3"}
    peers = [TunnelPeer(name, endpoint, (f"{name}/32",)) for name, endpoint in endpoints.items()]
    peers = ask_peers(peers, {"asked"}, is_in_use=True)
    changed = (
        TunnelPeer("asked", "", (), 5),
        TunnelPeer("moved", "h:2", ()),
        TunnelPeer("new", "h:3", ("new/32",)),
    )
    assert plan_change(state, "private", 4790, peers) == DeviceChange("", 4790, changed, ("gone",))
    assert plan_change(state, "another", 4790, peers).private_key == "another"
    assert plan_change(state, "private", 4791, peers).private_key == "private"
    assert "private" not in repr((state, plan_change(state, "private", 4791, peers)))


def test_kernel_messages_hold_many_peers_of_both_ip_versions():
    """The kernel answers with the same attributes; a VM test shows that it takes them."""
    keys = [base64.b64encode(number.to_bytes(32)).decode() for number in range(1, 1002)]
    ways = (("192.0.2.1:4790", ("198.19.0.1/32",)), ("[2001:db8::1]:4791", ("fd53::1/128",)))
    peers = {key: TunnelPeer(key, *ways[i % 2], 25) for i, key in enumerate(keys[1:])}
    sent = messages.write_kernel(30, "swtun", DeviceChange(keys[0], 4790, (*peers.values(),), ()))
    state = messages.parse_kernel(message.body for message in sent)
    assert state == DeviceState(keys[0], 4790, peers)
