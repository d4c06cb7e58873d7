"""Each step of a connection is judged by itself; the one that fails is named with what helps."""

import pytest

from manager.doctor.findings import Finding
from manager.doctor.hops import Holder, Hop, Trip, has_broken_tunnel, hops_of
from proto.networking.examination import KernelDifference, ProgramPort, TracedContainer, TraceReport

HOLDERS = {
    "10.0.1.2": Holder("web"),
    "10.0.1.10": Holder("web.1", "a"),
    "10.0.1.11": Holder("web.2", "b"),
}
TRIP = Trip(
    service="client",
    node="a",
    host="web",
    port=80,
    holders=HOLDERS,
    names=frozenset({"web", "tasks.web"}),
    namesake=("app",),
)
WELL = {"connection": "accepted", "has_answered": True, "has_answered_full": True}


def report(**changed):
    """Make the report of a connection that passes; `near` and `far` are the two tasks."""
    containers = tuple(
        TracedContainer(address=address, **{**WELL, **changed.pop(name, {})})
        for name, address in (("near", "10.0.1.10"), ("far", "10.0.1.11"))
    )
    found = {
        "lookup": "found",
        "addresses": ("10.0.1.2",),
        "connection": "accepted",
        "network_id": "n",
        "services": {"10.0.1.2": ("10.0.1.10", "10.0.1.11")},
        "containers": containers,
        "mtu": 1450,
    }
    return TraceReport(**{**found, **changed})


def failed(found, trip=TRIP, findings=()):
    """Return the names of the hops that fail, and all that is said of them."""
    hops = [hop for hop in hops_of(trip, found, findings) if not hop.is_right]
    return [hop.name for hop in hops], " ".join(f"{hop.what} {hop.remedy}" for hop in hops)


def test_a_connection_that_passes():
    """All hops are told in the order of the connection; the way on the same node is no tunnel."""
    assert hops_of(TRIP, report()) == [
        Hop("name", True, "web resolves to 10.0.1.2."),
        Hop("service", True, "10.0.1.2 is load-balanced to 2 tasks of web."),
        Hop("tunnel", True, "b receives packets of up to 1450 bytes from a, and replies."),
        Hop("task", True, "web.1 (10.0.1.10) on a accepts connections to port 80."),
        Hop("task", True, "web.2 (10.0.1.11) on b accepts connections to port 80."),
        Hop("connection", True, "web:80 accepts connections."),
    ]
    assert not has_broken_tunnel(TRIP, report())


@pytest.mark.parametrize(
    ("host", "lookup", "namesake", "said"),
    [
        ("web", "silent", ("app",), "see the log of swarmd on a"),
        ("Web", "unknown", ("app",), "see the log of swarmd on a"),
        ("wbe", "unknown", None, "Nothing on the networks of service client is named wbe"),
        ("wbe", "silent", None, "check the DNS servers in /etc/resolv.conf on a"),
        ("db", "unknown", ("back",), "swarm service update --network-add back client"),
        ("tasks.db", "unknown", (), "swarm service update --network-add NETWORK db"),
        ("tasks.web", "empty", ("app",), "See swarm service ps web"),
    ],
)
def test_a_name_that_does_not_resolve(host, lookup, namesake, said):
    """The reason is told apart: a server that fails, a wrong name, or another network."""
    trip = Trip(service="client", node="a", host=host, port=80, names=TRIP.names, namesake=namesake)
    names, text = failed(TraceReport(lookup=lookup), trip)
    assert names == ["name"]
    assert said in text


def test_a_service_without_tasks():
    """Its address leads nowhere, which explains the refused connection."""
    found = report(services={"10.0.1.2": ()}, containers=(), connection="refused")
    names, text = failed(found)
    assert names == ["service", "connection"]
    assert "See swarm service ps web" in text


def test_rules_that_somebody_changed():
    """The difference is told instead of where the address leads."""
    difference = KernelDifference(kind="service", subject="10.0.1.2", where="c" * 64, wanted="x")
    alone = TracedContainer(address="10.0.1.2", connection="silent")
    names, text = failed(report(differences=(difference,), services={}, containers=(alone,)))
    assert names == ["service"]
    assert "the rule for the VIP 10.0.1.2 in container cccccccccccc is missing" in text


def test_one_task_of_several_does_not_listen():
    """It is named, though the connection may reach the other one."""
    names, text = failed(report(far={"connection": "refused"}))
    assert names == ["task"]
    assert "web.2 (10.0.1.11) on b refuses connections to port 80" in text


@pytest.mark.parametrize(
    ("listeners", "said"),
    [
        (None, "no process is listening on it"),
        ([], "no process is listening on any port"),
        (
            [ProgramPort(8080, "::"), ProgramPort(443, "0.0.0.0")],
            "its processes listen on 443, 8080",
        ),
        ([ProgramPort(80, "127.0.0.1")], "listens only on 127.0.0.1"),
        (
            [ProgramPort(80, "0.0.0.0"), ProgramPort(80, "::1")],
            "a process listens on 0.0.0.0, but",
        ),
        ([ProgramPort(80, "a lie")], "a process listens on a lie, but"),
    ],
)
def test_why_a_task_refuses(listeners, said):
    """Its node has told where programs listen, or nothing."""
    ports = {} if listeners is None else {"10.0.1.11": listeners}
    hops = hops_of(TRIP, report(far={"connection": "refused"}), ports=ports)
    (hop,) = (hop for hop in hops if not hop.is_right)
    assert said in hop.what


def test_the_same_remedy_is_said_once():
    """All tasks fail alike."""
    refused = {"connection": "refused"}
    names, text = failed(report(near=refused, far=refused, connection="refused"))
    assert names == ["task", "task", "connection"]
    assert text.count("Use the port on which the process listens") == 1


SILENT = {"connection": "silent", "has_answered": False, "has_answered_full": False}


def test_a_broken_tunnel():
    """What the nodes have found out about each other tells the cause."""
    cause = Finding(networks=("app",), nodes=("b",), kind="port", problem="Closed.", remedy="Open.")
    other = Finding(networks=("app",), nodes=("c",), kind="port", problem="Other.", remedy="No.")
    found = report(far=SILENT)
    assert has_broken_tunnel(TRIP, found)
    names, text = failed(found, findings=[cause, other])
    assert names == ["tunnel", "task"]
    assert "No traffic passes between containers on a and b. Closed. Open." in text
    assert "Other" not in text
    assert "See swarm network doctor" in failed(found)[1]


def test_large_packets_are_lost():
    """The task accepts connections, but a page would never come."""
    found = report(far={"has_answered_full": False})
    assert has_broken_tunnel(TRIP, found)
    assert failed(found)[0] == ["tunnel"]


def test_a_container_that_answers_no_pings():
    """Its connections show that the tunnel is right."""
    assert failed(report(far={**SILENT, "connection": "accepted"})) == ([], "")


def test_an_address_that_nobody_has():
    """It may be that of an earlier task."""
    gone = TracedContainer(address="10.0.1.99", connection="silent")
    found = TraceReport(
        lookup="address", addresses=("10.0.1.99",), network_id="n", containers=(gone,)
    )
    names, text = failed(found)
    assert names == ["task", "connection"]
    assert "No container on the network has the address 10.0.1.99" in text


def test_a_host_outside_of_the_swarm():
    """Only the connection itself can be judged."""
    trip = Trip(service="client", node="a", host="fd00::1", port=443)
    found = TraceReport(lookup="address", addresses=("fd00::1",))
    (hop,) = hops_of(trip, found)
    assert (hop.name, hop.is_right) == ("connection", False)
    assert hop.what == "[fd00::1]:443 does not respond."
