"""A node from before the previous release gets no session, and keeps its tasks."""

import pytest

from manager.control.nodes.control import forget_states
from manager.doctor.cluster import version_checks
from proto.levels import PREVIOUS_LEVEL
from proto.objects import NodeState
from tests.unit.dispatcher.driver import describe
from tests.unit.dispatcher.test_absences import live, make, next_leader, replace, seen

OLD = describe("a", PREVIOUS_LEVEL - 1)
HELD = (NodeState.DISCONNECTED, True)


@pytest.fixture
def driver():
    """A new leader, whose state has the old node `a`."""
    found = make()
    replace(found, "nodes", "a", description=OLD)
    next_leader(found)
    return found


def test_node_is_rejected_with_the_remedy_and_keeps_its_tasks(driver):
    """Also under the next leader, until it is upgraded."""
    assert "upgrade swarmd on it" in driver.open("a", description=OLD).message
    for _ in range(2):
        live(driver, 120, silent="a")
        assert seen(driver) == HELD
        next_leader(driver)
    assert "upgrade it" in driver.view.nodes.get("a").status.message
    failures = [c for c in version_checks(driver.view, bool) if c.grade == "failure"]
    assert [tuple(check.nodes) for check in failures] == [("a",)]
    live(driver, 1)
    assert seen(driver) == (NodeState.READY, True)
    live(driver, 30, silent="a")
    assert seen(driver) == (NodeState.DOWN, False)


def test_node_that_never_asks_keeps_its_tasks_too(driver):
    """Its daemon may be stopped for the upgrade, while its containers run."""
    live(driver, 120, silent="a")
    assert seen(driver) == HELD


def test_node_that_was_downgraded_keeps_its_tasks():
    """The state had its newer version."""
    driver = make()
    driver.end("a")
    driver.open("a", description=OLD)
    live(driver, 120, silent="a")
    assert seen(driver) == HELD


def test_previous_release_gets_a_session():
    """Neighbouring releases work together."""
    driver = make()
    driver.open("a", description=describe("a", PREVIOUS_LEVEL))
    assert seen(driver) == (NodeState.READY, True)


def test_old_node_of_a_restored_cluster_is_marked_down(driver):
    """It is probably lost, and its tasks have to start elsewhere."""
    driver.change(forget_states)
    next_leader(driver)
    live(driver, 120, silent="a")
    assert seen(driver) == (NodeState.DOWN, False)
