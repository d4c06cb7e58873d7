"""Each pair of nodes switches to its tunnel when that works, and never goes back."""

import pytest

from overlay.wireguard.tunnel_config import TunnelReport
from proto.networking.encryption import list_switched

from .test_nodes import cluster
from .test_unreachable import block, list_marked

__all__ = ["cluster"]


def list_pairs(cluster):
    """Return the pairs in which the first node drops the clear packets of the second."""
    names = {host.address: name for name, host in cluster.hosts.items()}
    pairs = set()
    for name, host in cluster.hosts.items():
        peers = host.machine.network.networks.peers
        (own,) = (peer for peer in peers.values() if peer.address == host.address)
        pairs |= {name + names[peers[other].address] for other in list_switched(peers, own)}
    return pairs


@pytest.mark.parametrize("cluster", ["cluster 3 0"], indirect=True)
def test_pairs_switch_one_by_one_through_a_change_of_the_leader(cluster):
    """A new cluster needs no change-over."""
    everybody = {"n1n2", "n2n1", "n1n3", "n3n1", "n2n3", "n3n2"}
    assert list_pairs(cluster) == everybody
    cluster.require("n1", "update --encrypt-traffic=false")
    block(cluster, "n3", seconds=20)
    assert list_pairs(cluster) == set()
    cluster.require("n1", "update --encrypt-traffic=true")
    cluster.tell("after 0 restart n1 for 3", "wait 40")
    assert list_pairs(cluster) == {"n1n2", "n2n1"}
    assert "is not up: n1 and n3, n2 and n3" in " ".join(cluster.run("n1", "doctor").output.split())
    block(cluster, seconds=30)
    assert list_pairs(cluster) == everybody
    block(cluster, "n1", "n2", "n3", seconds=0)
    cluster.tell("after 0 reboot n2 for 10", "after 0 reboot n3 for 10", "wait 90")
    assert list_pairs(cluster) == everybody


@pytest.mark.parametrize("cluster", ["cluster 1 1"], indirect=True)
def test_node_that_has_lost_wireguard_is_the_one_that_is_marked(cluster, monkeypatch):
    """Although it is the manager; and the doctor blames no firewall."""
    monkeypatch.setattr(cluster.hosts["n1"], "_report_tunnels", TunnelReport)
    cluster.tell("after 0 restart n1 for 1", "wait 10")
    block(cluster, "n1")
    assert list_marked(cluster) == ["n1"]
    said = cluster.run("n1", "doctor").output
    assert ("has no WireGuard any more" in said, "Allow UDP" in said) == (True, False)
