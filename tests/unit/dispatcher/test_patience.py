"""Whom the dispatcher takes for dead when it was held up itself."""

from manager.dispatcher.events import TimerExpired
from proto.sessions.spread import cut_seconds
from tests.unit.dispatcher.driver import Driver, node
from tests.unit.dispatcher.test_outages import set_wait


def hold_up(driver, seconds):
    """Let the machine's timer come late."""
    driver.now += seconds
    driver.wake_at = None
    driver.do(TimerExpired(driver.facts()))
    driver.store_all()


def test_heartbeats_that_wait_to_be_read_count():
    """Nobody is dead because the manager was; a node without any is found a moment later."""
    driver = Driver(node("n1"), node("n2"))
    for name in ("n1", "n2"):
        driver.open(name)
    hold_up(driver, 5.0)
    assert driver.sessions.keys() == {"n1", "n2"}

    driver.pass_time(1.0)
    driver.heartbeat("n1")
    driver.pass_time(2.1)
    assert driver.sessions.keys() == {"n1"}


def test_a_manager_that_is_always_late_finds_failures_all_the_same():
    """Its patience ends for the time that a node has."""
    driver = Driver(node("n1"))
    driver.open("n1")
    for _ in range(10):
        hold_up(driver, 1.0)
    assert driver.sessions == {}


def test_nobody_is_taken_for_dead_while_a_large_cluster_comes_back():
    """Neither a node that needs a second attempt, nor one whose first heartbeat is late.

    400 nodes have 4.48 s for each attempt; the one that is back has the time for one of them.
    """
    driver = Driver(*(node(f"n{number}") for number in range(400)))
    set_wait(driver, "0s")
    driver.open("n0")
    driver.pass_time(10.0)
    assert not any(one.down_since for one in driver.view.nodes)
    driver.pass_time(4.5 + cut_seconds(400))
    assert driver.view.nodes.get("n0").down_since
    driver.pass_time(1.0)
    assert all(one.down_since for one in driver.view.nodes)
