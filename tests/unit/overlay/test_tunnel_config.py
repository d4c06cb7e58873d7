"""What the nodes' WireGuard devices are told."""

import pytest

from overlay.wireguard.tunnel_config import (
    TunnelPeer,
    ask_peers,
    config_text,
    handshakes_of,
    list_changes,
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


def test_a_device_that_has_its_configuration_is_left_alone():
    """Another private key, port, peer or question is a difference."""
    nodes = {one.node_id: one for one in (peer(1), peer(2))}
    wanted = tunnel_peers(nodes, NodeID("node1"), DATA_PATH_PORT)
    device = "private\tpublic\t4790\toff\n"
    line = "key2\t(none)\t192.0.2.2:4790\t198.19.0.2/32\t{at}\t1\t2\t{asks}\n"
    dump = device + line.format(at=0, asks="off")
    assert list_changes(dump, "private", 4790, wanted) == []
    assert list_changes(dump, "other", 4790, wanted) != []
    assert list_changes(dump, "private", 4791, wanted) != []
    assert list_changes(dump, "private", 4790, ()) != []
    assert list_changes(device + line.format(at=0, asks=5), "private", 4790, wanted) != []
    assert list_changes("", "private", 4790, wanted) != []
    assert handshakes_of(device + line.format(at=7, asks="off")) == {"key2": 7.0}


def test_awaited_peers_are_asked():
    """Then the device begins a handshake by itself."""
    nodes = {one.node_id: one for one in (peer(2), peer(3))}
    peers = tunnel_peers(nodes, NodeID("x"), DATA_PATH_PORT)
    text = config_text("private", 4791, ask_peers(peers, {"key3"}, is_in_use=False))
    assert text.count("PersistentKeepalive = 0") == text.count("PersistentKeepalive = 5") == 1
    assert text.index("key3") < text.index("PersistentKeepalive = 5")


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
    lines = [f"{name}\t(none)\th:1\t{name}/32\t0\t0\t0\toff" for name in names]
    dump = "\n".join(["private\tpublic\t4790\toff", *lines])
    endpoints = {"same": "h:1", "asked": "h:1", "moved": "h:2", "new": "h:3"}
    peers = [TunnelPeer(name, endpoint, (f"{name}/32",)) for name, endpoint in endpoints.items()]
    peers = ask_peers(peers, {"asked"}, is_in_use=True)
    assert " ".join(list_changes(dump, "private", 4790, peers)) == (
        "peer asked persistent-keepalive 5 peer moved endpoint h:2 "
        "peer new endpoint h:3 allowed-ips new/32 persistent-keepalive off peer gone remove"
    )
    assert list_changes(dump, "another", 4790, peers) is None
    assert list_changes(dump, "private", 4791, peers) is None
