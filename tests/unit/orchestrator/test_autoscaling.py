"""How many replicas a service gets that is scaled by what its tasks use."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from manager.orchestrator.scaling.autoscaling import ScalingWindow, share_of
from proto.errors import InvalidError
from proto.ids import TaskID
from proto.monitoring.usage import STALE_SECONDS, LatestUsage, TaskUsage
from proto.objects import NANOSECONDS, ResourceRequirements, Resources
from proto.services.autoscaling import AUTOSCALE, ScalingRule, scaling_rule

RULE = ScalingRule(least=2, most=10, cpu=0.7, up_seconds=15.0, down_seconds=300.0)


def lived(window, replicas, share, seconds, *, since=0.0, every=5.0):
    """Measure for some time with tasks that all use the same; return the replicas in the end."""
    now = since
    while now <= since + seconds:
        shares = [share] * replicas if share is not None else [None] * replicas
        replicas = window.judge(replicas, shares, now).replicas
        now += every
    return replicas


def test_more_tasks_come_when_the_need_has_lasted():
    """Three tasks at twice what they should use need six."""
    window = ScalingWindow(RULE)
    assert lived(window, 3, 2.0, 10) == 3
    assert window.judge(3, [2.0] * 3, 15.0).replicas == 6


def test_a_short_peak_changes_nothing():
    """One quiet measurement within the window is enough."""
    window = ScalingWindow(RULE)
    assert lived(window, 3, 2.0, 10) == 3
    assert window.judge(3, [1.0] * 3, 15.0).replicas == 3
    assert window.judge(3, [2.0] * 3, 20.0).replicas == 3


def test_tasks_go_when_none_was_needed_for_long():
    """Down to what the busiest measurement of the window needed."""
    window = ScalingWindow(RULE)
    assert lived(window, 8, 0.5, 295) == 8
    assert window.judge(8, [0.25] * 8, 300.0).replicas == 4


@pytest.mark.parametrize("shares", [[0.0, 0.0, 0.0, None], [0.0, 0.0, 0.0], [None] * 4, []])
def test_without_a_report_about_each_task_nothing_is_scaled_down(shares):
    """A node that says nothing, or a task that has yet to run."""
    window = ScalingWindow(RULE)
    for number in range(200):
        assert window.judge(4, shares, number * 5.0).replicas == 4


def test_a_single_gap_in_the_reports_begins_the_window_anew():
    """Five minutes with knowledge of all tasks, and not four and a half."""
    window = ScalingWindow(RULE)
    assert lived(window, 4, 0.0, 270) == 4
    assert window.judge(4, [0.0, 0.0, 0.0, None], 275.0).replicas == 4
    assert lived(window, 4, 0.0, 290, since=280.0) == 4
    assert window.judge(4, [0.0] * 4, 580.0).replicas == 2


def test_new_tasks_that_still_start_ask_for_no_others():
    """The two busy ones need three together, of which the third is on its way."""
    window = ScalingWindow(RULE)
    assert lived(window, 2, 1.43, 15) == 3
    for number in range(4, 40):
        assert window.judge(3, [1.43, 1.43], number * 5.0).replicas == 3


def test_limits_hold_at_once():
    """After a rule was changed, for example."""
    assert ScalingWindow(RULE).judge(1, [], 0.0).replicas == 2
    assert ScalingWindow(RULE).judge(40, [], 0.0).replicas == 10


@given(
    shares=st.lists(
        st.lists(st.one_of(st.none(), st.floats(0, 50)), max_size=12), min_size=1, max_size=80
    ),
    replicas=st.integers(0, 20),
)
def test_whatever_is_measured_the_limits_hold(shares, replicas):
    """And with a gap in the reports there are never fewer tasks than before."""
    window = ScalingWindow(RULE)
    for number, measured in enumerate(shares):
        before = min(max(replicas, RULE.least), RULE.most)
        replicas = window.judge(replicas, measured, number * 30.0).replicas
        assert RULE.least <= replicas <= RULE.most
        if None in measured:
            assert replicas >= before


def test_a_share_is_of_what_a_task_reserves_or_may_use():
    """Or of one CPU; the scarcer of two resources counts."""
    used = TaskUsage(TaskID("t"), nano_cpus=NANOSECONDS, memory_bytes=90)
    rule = ScalingRule(least=1, most=2, cpu=0.5, memory=0.9)
    reserved = Resources(nano_cpus=4 * NANOSECONDS)
    assert share_of(used, rule, ResourceRequirements()) == 2.0
    assert share_of(used, rule, ResourceRequirements(reservations=reserved)) == 0.5
    limits = Resources(nano_cpus=4 * NANOSECONDS, memory_bytes=50)
    assert share_of(used, rule, ResourceRequirements(limits=limits)) == pytest.approx(2.0)


def test_usage_is_forgotten_when_it_is_stale():
    """It says nothing about the present then."""
    latest, usage = LatestUsage(), TaskUsage(TaskID("t"), 5, 6)
    latest.note([usage], 100.0)
    assert latest.of(TaskID("t"), 100.0 + STALE_SECONDS) == usage
    assert latest.of(TaskID("t"), 101.0 + STALE_SECONDS) is None
    assert latest.of(TaskID("other"), 0.0) is None


def test_rules_are_read():
    """With the defaults of what is left out."""
    assert scaling_rule({}) is None
    assert scaling_rule({AUTOSCALE: "min=2,max=10,cpu=70%"}) == RULE
    text = "max=3, memory=80%,up=1m,down=1h"
    assert scaling_rule({AUTOSCALE: text}) == ScalingRule(1, 3, 0.0, 0.8, 60.0, 3600.0)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "unknown key"),
        ("min=2,cpu=70%", "max is required"),
        ("min=5,max=2,cpu=70%", "min must be between 1 and max"),
        ("min=0,max=2,cpu=70%", "min must be between 1 and max"),
        ("max=2", "a cpu or memory target is required"),
        ("max=2,cpu=170%", "a percentage from 1% to 100%"),
        ("max=2,cpu=0", "a percentage from 1% to 100%"),
        ("max=2,cpu=50%,down=2h", "at most one hour"),
        ("max=2,max=3,cpu=50%", "max is specified twice"),
        ("max=2,gpu=50%", 'unknown key "gpu"'),
    ],
)
def test_what_is_wrong_with_a_rule_is_said(text, reason):
    """With an example of a right one."""
    with pytest.raises(InvalidError) as caught:
        scaling_rule({AUTOSCALE: text})
    assert reason in caught.value.message
    assert "min=2,max=10,cpu=70%" in caught.value.message
