"""Managers that are behind: whom the leader marks down, and which period it asks for."""

import pytest

from manager.dispatcher.events import HostDelayed, StatusReport
from manager.dispatcher.overload.checks import check_heartbeat
from manager.dispatcher.overload.lateness import LEADER, Lateness
from manager.dispatcher.overload.stretch import SessionStretch, Stretch
from manager.dispatcher.overload.timer import TimerDelays
from proto.objects import ClusterSpec
from tests.unit.dispatcher.driver import Driver, node
from tests.unit.dispatcher.test_patience import hold_up


def start_cluster(count=2):
    """Return a quiet cluster whose nodes all have sessions."""
    driver = Driver(*(node(f"n{number}") for number in range(count)))
    for number in range(count):
        driver.open(f"n{number}")
    beat(driver, 20)
    return driver


def beat(driver, seconds, *, silent=(), is_overloaded=False):
    """Let time pass with a heartbeat of each node in each second."""
    for _ in range(seconds):
        driver.pass_time(1.0)
        if is_overloaded:
            driver.do(HostDelayed("host", 0.5))
        for name in sorted(driver.sessions.keys() - set(silent)):
            driver.heartbeat(name)


def find_down(driver):
    """Return the nodes that are marked down."""
    return {row.id for row in driver.view.nodes if row.down_since}


def read_period(driver, name):
    """Return the period that a node is told, without its jitter."""
    driver.read(name)
    return round(driver.readers[driver.sessions[name]].info.heartbeat_seconds)


def test_a_second_pause_is_excused_too():
    """The leader has read nothing between the two."""
    driver = start_cluster()
    hold_up(driver, 1.5)
    hold_up(driver, 4.0)
    assert not find_down(driver)


def test_nodes_get_time_to_reconnect_after_a_long_pause():
    """An agent may be in its backoff. A dead node is found after that."""
    driver = start_cluster()
    hold_up(driver, 40.0)
    driver.end("n0")
    driver.end("n1")
    driver.pass_time(6.0)
    assert not find_down(driver)
    driver.open("n0")
    beat(driver, 4)
    assert find_down(driver) == {"n1"}


def test_a_node_that_dies_after_the_pause_has_the_usual_timeout():
    """It was heard since, so the pause is not the cause."""
    driver = start_cluster()
    hold_up(driver, 40.0)
    beat(driver, 3)
    driver.end("n1")
    beat(driver, 3)
    driver.pass_time(0.1)
    assert find_down(driver) == {"n1"}


def test_a_node_is_not_down_while_its_report_waits_for_the_disk():
    """Its stream may be unread until then."""
    driver = start_cluster(1)
    driver.ask(StatusReport(driver.sessions["n0"], "n0", ()))
    driver.pass_time(20.0, is_storing=False)
    driver.store_all()
    driver.pass_time(2.0)
    assert not find_down(driver)
    driver.pass_time(1.5)
    assert find_down(driver) == {"n0"}


def test_nodes_behind_a_crowd_are_not_down():
    """A minority restarts, and is admitted over more than the timeout. One node is dead."""
    driver = start_cluster(150)
    for number in range(61):
        driver.end(f"n{number}")
    for number in range(60):
        driver.open(f"n{number}")
        if number >= 40 and number % 3 == 0:
            beat(driver, 1)
            assert not find_down(driver)
    beat(driver, 15)
    assert find_down(driver) == {"n60"}


def test_endless_congestion_does_not_hide_a_dead_node():
    """The excuses of one silence run out."""
    lateness, size, excused = Lateness(), {"timeout": 3.0, "nodes": 1024}, []
    for now in range(100):
        lateness.note_delay(LEADER, 2.0, now, **size)
        excused.append(lateness.excuse_disconnected("n", 0.0, now, **size))
    assert excused == [True] * 48 + [False] * 52


def test_a_late_host_excuses_only_its_own_nodes():
    """The heartbeats of the others do not pass it."""
    lateness = Lateness()
    lateness.note_delay("a", 0.5, 0.0, timeout=3.0, nodes=5)
    assert lateness.excuse_connected("n0", "a", 1.0, nodes=5)
    assert not lateness.excuse_connected("n1", "b", 1.0, nodes=5)


def test_period_and_timeout_follow_the_overload():
    """Afterwards a dead node is found in three seconds again."""
    driver = start_cluster()
    beat(driver, 7, is_overloaded=True)
    assert read_period(driver, "n1") == driver.machine.heartbeat_seconds == 2
    beat(driver, 4, silent=["n1"])
    while read_period(driver, "n1") == 2:
        beat(driver, 1)
    beat(driver, 4, silent=["n1"])  # The shorter period has not reached it yet.
    beat(driver, 3)
    assert not find_down(driver)
    beat(driver, 3, silent=["n1"])
    driver.pass_time(0.1)
    assert find_down(driver) == {"n1"}


@pytest.mark.parametrize(
    ("nodes", "period", "factor"), [(1, 1, 1), (32, 1, 2), (33, 1, 8), (5000, 5, 4), (5000, 30, 1)]
)
def test_limits_of_the_stretch(nodes, period, factor):
    """They depend on the cluster's size and its configured period."""
    stretch = Stretch(0.0)
    for now in range(100):
        stretch.note_delay(now)
        stretch.review(now, period=period, nodes=nodes)
    assert stretch.factor == factor


def test_a_period_that_overloads_the_managers_is_rarely_tried():
    """The time until the next attempt doubles."""
    stretch, overloaded = Stretch(0.0), 0
    for now in range(3600):
        if stretch.factor < 4:
            stretch.note_delay(now)
            overloaded += 1
        stretch.review(now, period=1.0, nodes=5000)
    assert overloaded < 100


def test_a_session_at_an_old_host_stays_within_the_configured_timeout():
    """That host would close it at the next change of leader."""
    stretch, new, old = Stretch(0.0), SessionStretch(), SessionStretch(has_old_host=True)
    stretch.start_session(new, 8, 0.0, 3.0)
    stretch.start_session(old, 0, 0.0, 3.0)
    assert (new.factor, old.factor) == (8, 2)
    assert not stretch.update_session(old, 1.0, 3.0)


def test_further_changes_do_not_prolong_the_longest_timeout():
    """A dead node would be found late long after the overload."""
    session = SessionStretch()
    for now, factor in ((0.0, 4), (100.0, 2), (110.0, 1)):
        session.set_factor(factor, now, 15.0)
    assert [session.find_longest(now) for now in (129.0, 130.0)] == [4, 1]


def test_a_host_sees_its_pause_before_the_timer_has_fired():
    """It reports the delay once."""
    delays = TimerDelays()
    delays.start(1.0)
    assert not delays.was_late(0.0, 1.1)
    assert delays.was_late(8.0, 11.0)
    delays.finish(11.0)
    assert [delays.take_longest(now) for now in (12.0, 13.0)] == [10.0, 0.0]
    assert [delays.has_just_paused(now) for now in (13.0, 15.0)] == [True, False]


def test_doctor_warns_only_of_a_lengthened_period():
    """It names both periods."""
    assert check_heartbeat(ClusterSpec(), 1.0) == []
    assert "4 s instead of 1 s" in str(check_heartbeat(ClusterSpec(), 4.0))
