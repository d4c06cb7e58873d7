"""The probes of the data path with the real kernel; the simulator has what follows from them."""

import pytest

from .conftest import _eventually as eventually

FIREWALL = """
table inet fw {
  chain ports { type filter hook input priority 0; udp dport 4789-4791 drop; }
  chain pings { type filter hook input priority 0; meta l4proto icmp drop; }
}
"""


@pytest.mark.capability("unreachable nodes")
def test_node_is_unreachable_while_its_firewall_drops_the_data_path(make_cluster):
    """The node itself names the ports to open. Dropped pings do not count."""
    cluster = make_cluster("shut", 1, 1, is_formed=False)
    cluster.swarm("m1", "init", f"--advertise-addr={cluster.host('m1').address}")
    cluster.host("w1").exec("nft", FIREWALL)
    token = cluster.tokens("m1")["Worker"]
    cluster.swarm("w1", "join", f"--token={token}", cluster.host("m1").address)

    def read_message():
        return cluster.api("m1", "GET", "/nodes/w1")["Status"].get("Message", "")

    # On a busy machine, the join may have ended without a clear result.
    eventually(lambda: "No container traffic passes between w1" in read_message())
    eventually(lambda: "Allow UDP ports 4790 and 4791" in str(cluster.api("w1", "GET", "/info")))
    cluster.host("w1").exec("nft", "delete chain inet fw ports")
    eventually(lambda: not read_message())
