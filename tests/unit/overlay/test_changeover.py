"""Which way packets take between two nodes, from the stored state to the kernel's entries."""

import ipaddress

import pytest
from msgspec.structs import replace

from manager.dispatcher.descriptions import redescription
from manager.doctor.encryption import check_encryption
from manager.store.peers import check_joining, describe_peer, switch_with_new_node
from manager.store.tables import View
from manager.store.transaction import Transaction
from overlay.state import NetworkState
from overlay.vxlan import paths
from proto.errors import InvalidError
from proto.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from proto.networking.encryption import list_switched, list_switching
from proto.networking.networks import NetworkUpdate
from proto.objects import Cluster, EngineDescription, Node, NodeDescription, NodeStatus
from proto.objects.cluster import CLEAR_PEERS_MAX

OLD = EngineDescription(version="0.4.0", feature_level=PREVIOUS_LEVEL)
NEW = EngineDescription(version="0.5.0", feature_level=FEATURE_LEVEL)


class Swarm:
    """The store of an upgraded cluster, whose nodes have one letter as their IDs."""

    def __init__(self, names, prefix="192.0.2.", level=FEATURE_LEVEL):
        self.tx, self._prefix = Transaction(View.empty(), 1.0), prefix
        self.tx.create(Cluster(id="c", feature_level=level))
        for name in names:
            self.add(name)

    def add(self, name, clear_peers=None):
        """Store a node."""
        number = len(self.tx.nodes) + 1
        address, mesh = f"{self._prefix}{number}", str(ipaddress.ip_address("198.18.0.0") + number)
        found = NodeDescription(
            hostname=name, engine=NEW, tunnel_key=name, addresses=(address,), mtus=(9000,)
        )
        node = Node(id=name, status=NodeStatus(addr=address), mesh_address=mesh)
        self.tx.create(replace(node, description=replace(found, clear_peers=clear_peers)))

    def join(self, name):
        """Admit a node."""
        check_joining(self.tx, can_encrypt=True)
        self.add(name, switch_with_new_node(self.tx))

    def report(self, name, **changes):
        """Let a node describe itself."""
        redescription(name, replace(self.tx.nodes.get(name).description, **changes))(self.tx)

    def set(self, value):
        """Change the cluster's setting."""
        cluster = self.tx.cluster
        self.tx.update(replace(cluster, spec=replace(cluster.spec, encrypts_traffic=value)))

    def see(self, name):
        """Return a node's state before any handshake, and its own entry."""
        state, peers = NetworkState(), tuple(describe_peer(self.tx, node) for node in self.tx.nodes)
        state.apply(NetworkUpdate(version=1, peers=peers))
        state.tunneled = list_switched(state.peers, state.peers[name])
        return state, state.peers[name]

    def route(self, name):
        """Return where a node sends the packets for each other one."""
        found = paths.map_destinations(self.see(name)[0], name)
        return {key: str(ipaddress.ip_address(address)) for key, address in found.items()}

    def switching(self, name):
        """Return the peers whose tunnels a node tries."""
        state, own = self.see(name)
        return list_switching(state.peers, own)

    def accepted(self, name):
        """Return the addresses between which a node accepts clear packets."""
        return paths.list_clear_addresses(self.see(name)[0], name)

    def judge(self):
        """Return what the doctor says."""
        return [(check.grade, check.nodes) for check in check_encryption(self.tx)]


@pytest.mark.parametrize(
    ("prefix", "inside", "overhead"),
    [("192.0.2.", "198.19.0.2", 130), ("2001:db8::", "fd53:7761:726d::c613:2", 150)],
)
def test_new_node_never_sends_clear_text(prefix, inside, overhead):
    """Also with wireguard-go, and although the first node has never reported a tunnel."""
    swarm = Swarm("a", prefix)
    swarm.report("a", is_tunnel_slow=True)
    assert paths.compute_overhead(*swarm.see("a")) == overhead - 80
    swarm.join("b")
    assert swarm.route("a") == {"b": inside}
    assert swarm.accepted("a") == swarm.accepted("b") == set()
    assert paths.compute_overhead(*swarm.see("a")) == overhead
    assert swarm.judge() == [("advice", ("a",))]


def test_pair_switches_when_both_have_reported_and_never_goes_back():
    """Neither a reboot, nor a lost key, nor an older swarmd brings clear text back."""
    swarm = Swarm("ab")
    swarm.report("a", clear_peers=("b",))
    assert swarm.switching("a") == set()
    swarm.report("b", clear_peers=("a",))
    assert swarm.switching("a") == {"b"}
    swarm.report("a", clear_peers=())
    assert swarm.accepted("a") == {"192.0.2.1", "192.0.2.2"}
    assert swarm.judge() == [("failure", ("a", "b"))]
    swarm.report("b", clear_peers=())
    assert swarm.judge() == [("ok", ())]
    for changes in ({"clear_peers": ("a",)}, {"clear_peers": None, "engine": OLD}):
        swarm.report("b", **changes)
        assert (swarm.route("a"), swarm.accepted("a")) == ({"b": "198.19.0.2"}, set())
    assert swarm.judge() == [("failure", ("b",))]
    swarm.report("b", tunnel_key="", engine=NEW)
    assert (swarm.route("a"), swarm.judge()) == ({}, [("failure", ("b",))])


def test_existing_pair_with_wireguard_go_waits_for_an_administrator():
    """A node that joins meanwhile does not."""
    swarm = Swarm("ab")
    swarm.report("a", clear_peers=("b",), is_tunnel_slow=True)
    swarm.report("b", clear_peers=("a",))
    swarm.join("c")
    assert swarm.switching("a") == swarm.switching("b") == set()
    assert swarm.route("a") == {"b": "192.0.2.2", "c": "198.19.0.3"}
    assert swarm.judge() == [("failure", ("a",))]
    swarm.set(True)
    assert swarm.switching("a") == {"b"}


def test_node_of_the_last_release_keeps_its_mtu_and_its_sources():
    """It would drop packets from a node's second address."""
    swarm = Swarm("abc")
    swarm.report("c", engine=OLD)
    swarm.report("a", clear_peers=("b", "c"))
    swarm.report("b", clear_peers=("a", "c"))
    assert swarm.switching("a") == {"b"}
    assert paths.compute_overhead(*swarm.see("a")) == 50
    assert {grade for grade, _ in swarm.judge()} == {"warning"}
    swarm.report("a", addresses=("192.0.2.1", "192.0.2.99"), mtus=(1500, 1500))
    assert swarm.switching("a") == set()
    swarm.join("d")
    assert swarm.route("d") == {"a": "198.19.0.1", "b": "198.19.0.2", "c": "192.0.2.3"}


def test_encryption_can_be_turned_off_and_then_changes_over_again():
    """While it is off, a node needs no WireGuard."""
    swarm = Swarm("a")
    swarm.join("b")
    swarm.set(False)
    check_joining(swarm.tx, can_encrypt=False)
    assert (swarm.route("a"), swarm.judge()) == ({"b": "192.0.2.2"}, [])
    assert str(paths.choose_source(*swarm.see("a"))) == "192.0.2.1"
    swarm.report("a", clear_peers=None)
    swarm.set(True)
    assert swarm.route("a") == {"b": "192.0.2.2"}


def test_join_is_refused_if_either_end_cannot_encrypt():
    """Not while a manager of the last release remains, which could not store the pair."""
    swarm = Swarm("a")
    with pytest.raises(InvalidError, match=r"this node cannot.*install wireguard-go"):
        check_joining(swarm.tx, can_encrypt=False)
    swarm.report("a", tunnel_key="")
    with pytest.raises(InvalidError, match=r"node a has no WireGuard.*--encrypt-traffic=false"):
        swarm.join("b")
    check_joining(Swarm("a", level=PREVIOUS_LEVEL).tx, can_encrypt=False)


def test_large_cluster_stores_no_long_lists():
    """Its members then change over with a new node as they do with each other."""
    swarm = Swarm([f"n{number}" for number in range(CLEAR_PEERS_MAX + 2)], "2001:db8::")
    assert switch_with_new_node(swarm.tx) is None


def test_node_behind_nat_uses_its_private_address_and_the_internets_mtu():
    """A cloud's jumbo frames end at its border."""
    swarm = Swarm("ab")
    swarm.set(False)
    swarm.report("a", addresses=("10.0.0.4",))
    state, own = swarm.see("a")
    assert paths.choose_source(state, own).is_unspecified
    assert "10.0.0.4" in swarm.accepted("a")
    assert paths.compute_underlay_mtu(state, 0) == 1500


def test_lost_address_is_no_nat():
    """While its VPN is down, a node sends nothing from its public address."""
    swarm = Swarm("ab")
    swarm.set(False)
    swarm.report("a", addresses=("203.0.113.9",), is_address_lost=True)
    assert str(paths.choose_source(*swarm.see("a"))) == "192.0.2.1"
