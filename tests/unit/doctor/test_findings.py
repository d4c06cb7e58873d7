"""What is wrong with networks is concluded from all nodes' reports, and told once."""

import itertools

import pytest

from manager.doctor.addresses import ExaminedNode
from manager.doctor.findings import ExaminedNetwork, findings_of, lossy_ways
from manager.doctor.networks import accepted, lasting_faults, seconds_ahead
from proto.networking.examination import (
    DIFFERENCES_MAX,
    KernelDifference,
    NetworkExamination,
    NetworkReport,
    NetworkReports,
    Reception,
)

NODES = {name: ExaminedNode(name, f"10.77.0.{number}") for number, name in enumerate("abc", 1)}
WAYS = tuple(itertools.permutations(NODES, 2))
HEARD = {"has_small": True, "has_full": True, "has_checksum": True, "has_answered": True}
NO_TUNNEL = {**HEARD, "has_small": False, "has_full": False, "has_checksum": False}
NOTHING = {**NO_TUNNEL, "has_answered": False}
SMALL_ONLY = {**HEARD, "has_full": False, "size_max": 200}


def network(faults=None, name="app", **reports):
    """Make a tested network; `faults` maps (sender, receiver) to what of it arrived."""
    found = {
        node: NetworkReport(
            network_id=name,
            faults=tuple(
                Reception(node_id=sender, **heard)
                for (sender, receiver), heard in (faults or {}).items()
                if receiver == node
            ),
            **{"mtu": 1450, "underlay_mtu": 1500, "overhead": 50, "peers": 2}
            | reports.get(node, {}),
        )
        for node in NODES
    }
    return ExaminedNetwork(id=name, name=name, data_path_port=4789, reports=found)


def told(*networks, sizes=None):
    """Return each finding's networks, nodes, kind and problem."""
    found = findings_of(networks, NODES, {"app": sizes or {}})
    assert all(one.remedy for one in found)
    return [(",".join(one.networks), ",".join(one.nodes), one.kind, one.problem) for one in found]


def test_only_a_way_that_fails_in_each_test_is_at_fault():
    """A node that could not make the earlier test has cleared no way."""

    def reports(ways, **more):
        tested = network(dict.fromkeys(map(tuple, ways), NO_TUNNEL), **more)
        return {node: [report] for node, report in tested.reports.items()}

    earlier = reports(["ab", "ba"], c={"problem": "it did not answer"})
    assert lasting_faults(earlier, reports(["ab", "ca", "ac"])) == reports(["ab", "ac"])


def test_nothing_is_wrong():
    """Nodes that hear each other give no finding."""
    assert told(network()) == []


@pytest.mark.parametrize(
    ("ways", "nodes", "where"),
    [
        ([("a", "b"), ("b", "a")], "a,b", "between a (10.77.0.1) and b (10.77.0.2)"),
        ([("c", "b")], "b,c", "from c (10.77.0.3) to b (10.77.0.2)"),
        ([way for way in WAYS if "b" in way], "b", "between b (10.77.0.2) and the other nodes"),
    ],
)
def test_a_broken_link(ways, nodes, where):
    """Not even pings pass: a pair is named, or the node that is cut off from all others."""
    faults = dict.fromkeys(ways, NOTHING)
    problem = f"No traffic passes {where}, not even pings."
    assert told(network(faults)) == [("app", nodes, "unreachable", problem)]


def test_one_cause_in_many_networks_is_told_once():
    """The finding names all networks."""
    faults = dict.fromkeys([("a", "b"), ("b", "a")], NOTHING)
    (found,) = told(network(faults), network(faults, name="back"))
    assert found[:2] == ("app,back", "a,b")


def test_a_closed_port():
    """Pings pass: the node is named whose firewall lets nothing in, or nothing out."""
    into = told(network(dict.fromkeys([("a", "b"), ("c", "b")], NO_TUNNEL)))
    out = told(network(dict.fromkeys([("b", "a"), ("b", "c")], NO_TUNNEL)))
    one = told(network({("c", "b"): NO_TUNNEL}))
    reason = "arrive, although pings do: a firewall drops them."
    assert [*into, *out, *one] == [
        ("app", "b", "port", f"No packets to UDP port 4789 of b (10.77.0.2) {reason}"),
        (
            *("app", "b", "port"),
            f"No packets from b (10.77.0.2) to UDP port 4789 of the other nodes {reason}",
        ),
        ("app", "b", "port", f"No packets from c to UDP port 4789 of b (10.77.0.2) {reason}"),
    ]


def test_a_link_with_a_smaller_mtu():
    """It explains what the others miss."""
    lost = {way: SMALL_ONLY for way in WAYS if "b" in way}
    assert told(network(lost, b={"underlay_mtu": 1400})) == [
        (
            *("app", "b", "mtu"),
            (
                "Network app sends packets of up to 1500 bytes between nodes, but the interface "
                "of b with the address 10.77.0.2 has an MTU of only 1400: larger packets are lost."
            ),
        )
    ]


def test_a_smaller_mtu_on_the_way():
    """All links take large packets, and some ways lose them: the largest that passes is named."""
    tested = network(dict.fromkeys([("a", "b"), ("b", "a")], SMALL_ONLY))
    assert lossy_ways(tested) == {("a", "b"): (200, 1450), ("b", "a"): (200, 1450)}
    assert told(tested, sizes={("a", "b"): 1354, ("b", "a"): 1350}) == [
        (
            *("app", "a,b", "mtu"),
            (
                "Packets of more than 1350 bytes are lost between a (10.77.0.1) and b (10.77.0.2), "
                "and network app sends up to 1450."
            ),
        )
    ]


@pytest.mark.parametrize(
    ("ahead", "said"),
    [(0.9, None), (65.4, "65 s ahead of"), (-3600.0, "3600 s behind"), (-0.9, None)],
)
def test_a_wrong_clock(ahead, said):
    """Small differences are usual."""
    expected = (
        [("app", "b", "clock", f"The clock of b is at least {said} the leader's.")] if said else []
    )
    assert told(network(b={"seconds_ahead": ahead})) == expected


@pytest.mark.parametrize(
    ("wall", "ahead"), [(0.0, 0.0), (100.0, 0.0), (104.0, 0.0), (109.0, 5.0), (95.0, -5.0)]
)
def test_the_difference_of_clocks_that_is_certain(wall, ahead):
    """The node looked at its clock at some moment between 100 and 104 on ours."""
    assert seconds_ahead(wall, 100.0, 104.0) == ahead


def test_wrong_checksums():
    """The sender's network card is to blame."""
    damaged = {**HEARD, "has_checksum": False}
    assert told(network({("a", "b"): damaged, ("a", "c"): damaged})) == [
        (
            *("app", "a", "checksum"),
            (
                "Packets that a sends with checksum offloading arrive corrupt or not at all at b "
                "and c."
            ),
        )
    ]


@pytest.mark.parametrize(
    ("difference", "text"),
    [
        (
            {"kind": "forwarding", "subject": "10.0.1.5", "wanted": "10.77.0.3"},
            "the forwarding entry for 10.0.1.5 is missing, which should point to 10.77.0.3",
        ),
        (
            {"kind": "forwarding", "subject": "10.0.1.5", "found": "1.1.1.1", "wanted": "2.2.2.2"},
            "the forwarding entry for 10.0.1.5 points to 1.1.1.1 instead of 2.2.2.2",
        ),
        (
            {"kind": "neighbour", "subject": "10.0.1.5", "found": "02:42:0a:00:01:05"},
            "the neighbour entry for 10.0.1.5 should not exist",
        ),
        (
            {"kind": "node", "subject": "10.77.0.3", "wanted": "10.77.0.3"},
            "the rule that accepts container traffic on 10.77.0.3 is missing",
        ),
        (
            {"kind": "service", "subject": "10.0.1.2", "where": "c" * 64, "wanted": "10.0.1.5"},
            (
                "the rule for the VIP 10.0.1.2 in container cccccccccccc is missing, which should "
                "point to 10.0.1.5"
            ),
        ),
        (
            {"kind": "service", "subject": "", "where": "c" * 64},
            "the load-balancing table in container cccccccccccc is missing",
        ),
        (
            {"kind": "port", "subject": "80/tcp"},
            "the rules for the published port 80/tcp are missing",
        ),
    ],
)
def test_a_kernel_that_differs_from_the_state(difference, text):
    """What another program has changed is named with the node."""
    report = {"differences": (KernelDifference(**difference),), "differences_count": 1}
    assert told(network(a=report)) == [("app", "a", "entry", f"On a, {text}.")]


def test_a_missing_device_explains_the_silence():
    """The others hear nothing from a node that has no link into the network."""
    lost = dict.fromkeys([("a", "b"), ("a", "c")], NO_TUNNEL)
    missing = (KernelDifference(kind="device", subject="vx4097"),)
    assert told(network(lost, a={"mtu": 0, "differences": missing, "differences_count": 1})) == [
        ("app", "a", "entry", "On a, the network's interface vx4097 is missing or down.")
    ]


def test_more_differences_than_are_reported():
    """Their number is told."""
    assert told(network(a={"differences_count": 7})) == [
        ("app", "a", "entry", "a has 7 more incorrect entries.")
    ]


def test_a_node_that_could_not_test():
    """It is named with its reason, and not what others miss of it."""
    lost = dict.fromkeys([("a", "b"), ("a", "c")], NOTHING)
    assert told(network(lost, a={"problem": "the node is down"})) == [
        ("app", "a", "node", "a could not test the network: the node is down.")
    ]


def test_a_hostile_node_cannot_flood_the_leader():
    """Of its reports only those are taken that were wanted, with as much as honest nodes tell."""
    many = (KernelDifference(kind="node", subject="x"),) * 1_000
    reports = [NetworkReport(network_id=one, differences=many) for one in ("n", "n", "other")]
    wanted = NetworkExamination(id="x", network_ids=("m", "n"))
    (found,) = accepted(NetworkReports(tuple(reports)), wanted, 2.0)
    assert (found.network_id, found.seconds_ahead) == ("n", 2.0)
    assert len(found.differences) == DIFFERENCES_MAX


def at(name, *own, seen="", networks=()):
    """Return a node of `NODES` that has these addresses."""
    return ExaminedNode(name, NODES[name].address, own, seen or NODES[name].address, networks)


@pytest.mark.parametrize(
    ("node", "ways", "kind", "words"),
    [
        (at("b", "192.168.7.2"), ["ab", "cb"], "nat", "on to its own address 192.168.7.2"),
        (
            at("b", "10.8.0.2", seen="10.8.0.2"),
            ["ab", "ba", "bc", "cb"],
            "address",
            "from 10.8.0.2",
        ),
        # The NAT passes the packets of a, so it is not to blame.
        (at("b", "192.168.7.2"), ["cb"], "port", "a firewall"),
        (at("b", "10.77.0.2", "10.8.0.2"), ["ab", "cb"], "port", "a firewall"),
    ],
)
def test_nat_and_lost_address_are_no_firewall(node, ways, kind, words):
    """Each cause is told once, although the router answers pings."""
    tested = network(dict.fromkeys(map(tuple, ways), NO_TUNNEL))
    (found,) = findings_of([tested], NODES | {"b": node}, {})
    assert (found.kind, found.nodes, words in found.problem) == (kind, ("b",), True)


def test_node_that_has_left_the_vpn_is_no_firewall():
    """The remedy names the address that it still has there."""
    nodes = NODES | {
        "a": at("a", "10.77.0.1", "100.64.0.1", networks=("10.77.0.0/24", "100.64.0.0/24")),
        "b": ExaminedNode("b", "100.64.0.2", ("100.64.0.2",), networks=("100.64.0.0/24",)),
    }
    (found,) = findings_of([network({("a", "b"): NO_TUNNEL})], nodes, {})
    assert (found.kind, "100.64.0.1 on a" in found.remedy) == ("address", True)
