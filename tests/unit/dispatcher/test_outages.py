"""Many nodes that go silent together keep their tasks; one dead node does not."""

import msgspec
import pytest

from manager.control.nodes.control import forget_states
from manager.dispatcher.networking.mesh import is_serving
from manager.store.volumes.replicated.rows import is_up
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    ClusterSpec,
    Departure,
    EngineDescription,
    Node,
    NodeAvailability,
    NodeDescription,
    NodeRole,
    NodeSpec,
    NodeState,
    Service,
)
from proto.sessions.assignments import AgentState
from tests.unit.dispatcher.driver import Driver, node
from tests.unit.dispatcher.test_absences import next_leader, replace, task

CURRENT = NodeDescription(engine=EngineDescription(feature_level=FEATURE_LEVEL))


def make(names="abcd"):
    """Return connected nodes; the task `t` runs on `a`."""
    driver = Driver(*map(node, names))
    driver.change(lambda tx: tx.create(Service(id="svc", spec_version=1)))
    driver.change(lambda tx: tx.create(task("t", "a")))
    hear(driver, names, 1)
    return driver


def hear(driver, names, seconds):
    """Let only some nodes send heartbeats; one without a session registers again."""
    for _ in range(round(seconds * 4)):
        driver.pass_time(0.25)
        for name in names:
            if name in driver.sessions:
                driver.heartbeat(name)
            else:
                driver.open(name, instance=name, description=CURRENT)
        driver.store_all()


def list_nodes(driver):
    """Return the held nodes, and those that are DOWN."""
    nodes = sorted(driver.view.nodes, key=lambda row: row.id)
    down = (row.id for row in nodes if row.status.state is NodeState.DOWN)
    return "".join(row.id for row in nodes if row.is_held), "".join(down)


def set_wait(driver, text):
    """Change the cluster's setting."""
    replace(driver, "clusters", "c", spec=ClusterSpec(labels={"swarm.outage.wait": text}))


@pytest.mark.parametrize(
    ("names", "heard", "expected"),
    [
        ("a", "", ("", "a")),
        ("ab", "b", ("", "a")),
        ("ab", "", ("ab", "")),
        ("abcd", "cd", ("ab", "")),
        ("abcde", "cde", ("", "ab")),
        ("abcde", "de", ("abc", "")),
    ],
)
def test_half_of_the_nodes_and_at_least_two_are_held(names, heard, expected):
    """Fewer are DOWN after the usual 3 s."""
    driver = make(names)
    hear(driver, heard, 3.25)
    assert list_nodes(driver) == expected


def test_held_nodes_serve_on_but_give_up_their_volumes():
    """Their last heartbeats were a period apart, and the first must not fail alone."""
    driver = make()
    hear(driver, "bcd", 1)
    hear(driver, "cd", 33)
    assert list_nodes(driver) == ("ab", "")
    assert is_serving(driver.view, driver.view.tasks.get("t"))
    assert not is_up(driver.view, "a")
    hear(driver, "cd", 5)
    assert list_nodes(driver) == ("", "ab")
    assert driver.view.nodes.get("a").is_down_by_outage
    hear(driver, "abcd", 1)
    assert not driver.view.nodes.get("a").is_down_by_outage


def test_last_node_to_return_is_held_but_a_new_failure_is_not():
    """A node that has returned is no member any more."""
    driver = make("abcdef")
    hear(driver, "", 20)
    hear(driver, "bcdef", 5)
    hear(driver, "cdef", 3.25)
    assert list_nodes(driver) == ("a", "b")
    assert not driver.view.nodes.get("b").is_down_by_outage


def test_slow_nodes_keep_their_extra_time_for_volumes():
    """A second outage must not promote a copy sooner than without the wait."""
    driver = make()
    hear(driver, "", 6)
    hear(driver, "abcd", 2)
    hear(driver, "", 10)
    assert list_nodes(driver) == ("abcd", "")
    assert is_up(driver.view, "a")
    hear(driver, "bcd", 6)
    assert list_nodes(driver) == ("a", "")
    assert not is_up(driver.view, "a")


def test_nodes_that_are_down_or_restart_are_not_missing():
    """So the next dead node is alone."""
    driver = make()
    hear(driver, "bcd", 15)
    driver.open("b", instance="b", state=AgentState(departure=Departure.RESTART))
    hear(driver, "d", 3.25)
    assert list_nodes(driver) == ("", "ac")


def test_next_leader_continues_the_wait():
    """It neither ends it, nor begins it again."""
    driver = make()
    hear(driver, "d", 20)
    next_leader(driver)
    hear(driver, "bcd", 15)
    assert list_nodes(driver) == ("a", "")
    hear(driver, "bcd", 4)
    assert list_nodes(driver) == ("", "a")


def test_nodes_that_find_no_new_leader_are_held():
    """That is what a power failure looks like."""
    driver = make()
    next_leader(driver)
    hear(driver, "", 35)
    assert list_nodes(driver) == ("abcd", "")


@pytest.mark.parametrize(("heard", "expected"), [("bcd", ("", "a")), ("cd", ("ab", ""))])
def test_node_on_its_way_to_a_new_leader_decides_for_the_former_one(heard, expected, monkeypatch):
    """It makes an outage only if it does not arrive."""
    driver = make()
    replace(driver, "nodes", "a", role=NodeRole.MANAGER)
    facts = driver.facts
    unreachable = {"unreachable": frozenset("a")}
    monkeypatch.setattr(driver, "facts", lambda: msgspec.structs.replace(facts(), **unreachable))
    next_leader(driver)
    hear(driver, "cd", 4)
    assert not is_serving(driver.view, driver.view.tasks.get("t"))
    hear(driver, heard, 0.75 if "b" in heard else 3)
    assert list_nodes(driver) == expected


def test_setting_applies_to_a_wait_that_has_begun():
    """An operator can gain time, or give up."""
    driver = make()
    hear(driver, "", 10)
    set_wait(driver, "5m")
    hear(driver, "", 100)
    assert list_nodes(driver) == ("abcd", "")
    set_wait(driver, "0s")
    hear(driver, "", 0.25)
    assert list_nodes(driver) == ("", "abcd")


def test_no_wait_if_it_is_off():
    """Nor are the tasks replaced at a limited rate."""
    set_wait(driver := make(), "0s")
    hear(driver, "", 3.25)
    assert list_nodes(driver) == ("", "abcd")
    assert not driver.view.nodes.get("a").is_down_by_outage


def elect_after(driver, seconds):
    """Begin a leadership after some time without a majority."""
    facts = driver.facts
    driver.facts = lambda: msgspec.structs.replace(facts(), cut_off_seconds=seconds)
    next_leader(driver)


@pytest.mark.parametrize(("cut_off", "seconds"), [(0, 6), (10, 25), (float("inf"), 16)])
def test_last_node_is_held_after_an_outage_without_a_leader(cut_off, seconds):
    """It has the rest of the wait, and at least the time to reconnect."""
    driver = make()
    elect_after(driver, cut_off)
    hear(driver, "bcd", seconds - 0.5)
    assert not list_nodes(driver)[1]
    hear(driver, "bcd", 1)
    assert list_nodes(driver) == ("", "a")


@pytest.mark.parametrize("others", ["", "bcd"])
def test_volumes_wait_for_a_node_that_is_slow_to_find_a_crashed_leader(others):
    """Its pause between attempts alone takes five of the usual six seconds."""
    driver = make()
    for name in set("bcd").difference(others):
        driver.change(lambda tx, name=name: tx.delete(Node, name))
    elect_after(driver, float("inf"))
    hear(driver, others, 15.5)
    assert is_up(driver.view, "a")
    assert driver.view.nodes.get("a").status.state is NodeState.DISCONNECTED
    hear(driver, others, 1)
    assert not is_up(driver.view, "a")


def test_restored_cluster_waits_for_no_former_node():
    """They are lost, or have to rejoin."""
    driver = make()
    driver.change(forget_states)
    elect_after(driver, float("inf"))
    hear(driver, "", 6.5)
    assert list_nodes(driver) == ("", "abcd")


def test_outage_that_takes_one_node_after_another_is_noticed():
    """The first looked like a single dead node, and still counts."""
    driver = make()
    for heard in ("bcd", "cd", "d", "", ""):
        hear(driver, heard, 2.5)
    assert list_nodes(driver) == ("bcd", "a")


def test_drain_ends_the_wait_for_one_node():
    """Clients that wait for its tasks to end then see it DOWN."""
    driver = make()
    hear(driver, "", 5)
    replace(driver, "nodes", "a", spec=NodeSpec(availability=NodeAvailability.DRAIN))
    hear(driver, "", 0.25)
    assert list_nodes(driver) == ("bcd", "a")
