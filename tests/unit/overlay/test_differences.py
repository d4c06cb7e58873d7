"""Differences between a kernel and the cluster's state are named by IP addresses."""

from ipaddress import ip_address

from overlay.names import packed_mac
from overlay.ports.mesh_rules import PortRoute, missing_chains
from overlay.vxlan.drift import of_entries, of_services
from proto.networking.networks import OverlayNetwork, Subnet

NETWORK = OverlayNetwork(id="n", name="app", vni=4097, subnets=(Subnet("10.0.1.0/24"),))
ADDRESS, NODE, OTHER = (ip_address(text).packed for text in ("10.0.1.5", "10.77.0.3", "10.77.0.4"))
MAC = packed_mac(ADDRESS)


def told(found):
    """Return what is compared."""
    return [(one.kind, one.subject, one.found, one.wanted) for one in found]


def test_entries():
    """A forwarding entry is named after the address that has its link address."""
    whole = {MAC: NODE, ADDRESS: MAC}
    assert of_entries(whole, whole) == []
    assert told(of_entries({ADDRESS: MAC}, whole)) == [("forwarding", "10.0.1.5", "", "10.77.0.3")]
    assert told(of_entries({MAC: OTHER, ADDRESS: MAC}, whole)) == [
        ("forwarding", "10.0.1.5", "10.77.0.4", "10.77.0.3")
    ]
    assert told(of_entries({MAC: NODE}, whole)) == [
        ("neighbour", "10.0.1.5", "", "02:42:0a:00:01:05")
    ]
    assert told(of_entries({MAC: NODE}, {})) == [
        ("forwarding", "02:42:0a:00:01:05", "10.77.0.3", "")
    ]


def test_services():
    """The order of backends does not matter, nor do services on other networks."""
    wanted = {"10.0.1.2": ("10.0.1.5", "10.0.1.6")}
    present = {"10.0.1.2": ("10.0.1.6", "10.0.1.5"), "10.0.2.2": ("10.0.2.5",)}
    assert of_services("c", NETWORK, present, wanted) == []
    assert told(of_services("c", NETWORK, {"10.0.1.2": ("10.0.1.5",)}, wanted)) == [
        ("service", "10.0.1.2", "10.0.1.5", "10.0.1.5, 10.0.1.6")
    ]
    assert told(of_services("c", NETWORK, {"10.0.1.2": ()}, {})) == [
        ("service", "10.0.1.2", "no task", "")
    ]
    assert told(of_services("c", NETWORK, {}, {"10.0.1.2": ()})) == [
        ("service", "10.0.1.2", "", "no task")
    ]
    assert told(of_services("c", NETWORK, None, wanted)) == [("service", "", "", "")]


def test_only_ports_with_tasks_on_other_nodes_need_a_chain():
    """Connections to a port whose tasks are all here are not given away."""
    here, there = PortRoute(own=1, others=()), PortRoute(own=0, others=(("198.18.0.2", 1),))
    routes = {(80, "tcp"): here, (81, "tcp"): there, (82, "tcp"): there}
    assert missing_chains({(82, "tcp")}, routes) == [(81, "tcp")]
