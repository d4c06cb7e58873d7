"""Damping, silences, changes of leader, channels that are down, and the limits."""

import random
from functools import partial
from unittest.mock import Mock

import pytest

from manager.alerts import tracker
from manager.alerts.conditions import Condition
from manager.alerts.messages import convert_alert
from manager.alerts.metrics import build_alert_family
from manager.alerts.rules.local import Progress, Standing, find_local_problems
from manager.alerts.silences import add_silence, find_orphans, remove_silence
from manager.controllers.alerts.observer import Observer
from manager.store import Transaction
from proto.errors import InvalidError, NotFoundError
from proto.objects import Absence, Alert, AlertChannel, Departure, Node, NodeState
from raft.node import MemberStatus
from tests.unit.alerts.conftest import replace

FIRING, RESOLVED = "firing node-down node/w1", "resolved node-down node/w1"


def outage(story, down_seconds, up_seconds):
    """Take w1 down and bring it back; return what `ops` has got."""
    story.set_node("w1", NodeState.DOWN)
    got = story.wait(down_seconds)
    story.set_node("w1", NodeState.READY)
    return got + story.wait(up_seconds)


def transact(story, change):
    """Apply a transaction."""
    tx = Transaction(story.view, story.now)
    change(tx)
    story.view = tx.to_view()


def test_flapping_node_gives_three_pairs_of_messages(story):
    """The third alert stays until the node has been up for ten minutes."""
    assert outage(story, 20, 60) == []
    got = [message for _ in range(30) for message in outage(story, 60, 60)]
    assert got == [FIRING, RESOLVED, FIRING, RESOLVED, FIRING]
    assert story.wait(600) == [RESOLVED]
    story.wait(900)
    assert outage(story, 60, 60) == [FIRING, RESOLVED]


def test_alert_that_stays_open_says_that_its_problem_is_gone(story):
    """It says so no more when the problem is back, nor in the history."""

    def list_marked():
        return [row for row in story.alerts if "Recovered" in convert_alert(row).summary]

    for _ in range(3):
        assert not list_marked()
        outage(story, 60, 60)
    assert [row.resolved_at for row in list_marked()] == [0]
    story.set_node("w1", NodeState.DOWN)
    assert story.wait(10) == []
    assert not list_marked()
    story.set_node("w1", NodeState.READY)
    assert story.wait(660) == [RESOLVED]
    assert not list_marked()


@pytest.mark.parametrize("seed", range(10))
def test_each_outage_is_told_once_whatever_leader_and_channel_do(story, seed):
    """Leaders change, and the channel is down, at random."""
    rng = random.Random(seed)
    for _ in range(4):
        for state, steps in ((NodeState.DOWN, 12), (NodeState.READY, 200)):
            story.set_node("w1", state)
            for _ in range(steps):
                if rng.random() < 0.1:
                    story.elect()
                if rng.random() < 0.02:
                    story.down ^= {"ops"}
                story.wait(5)
    story.down.clear()
    story.wait(5)
    assert story.got["ops"] == [FIRING, RESOLVED] * 4


def test_silence_holds_back_only_what_ends_within_it(story):
    """An alert that was told is resolved despite a silence."""
    transact(story, lambda tx: add_silence(tx, "node/W1", 600))
    assert outage(story, 60, 60) == []
    story.set_node("w1", NodeState.DOWN)
    assert story.wait(470) == []
    assert build_alert_family(story.view, (), story.now).samples == []
    assert story.wait(15) == [FIRING]
    assert [
        sample.labels["rule"] for sample in build_alert_family(story.view, (), story.now).samples
    ] == ["node-down"]
    transact(story, lambda tx: add_silence(tx, "node/w1", 600))
    assert outage(story, 5, 60) == [RESOLVED]
    transact(story, lambda tx: remove_silence(tx, "node/w1"))


@pytest.mark.parametrize(
    ("subject", "seconds", "error"),
    [
        ("node/w9", 60, NotFoundError),
        ("w1", 60, NotFoundError),
        ("node/w1", 0, InvalidError),
        ("node/w1", float("nan"), InvalidError),
        ("node/w1", 1e9, InvalidError),
    ],
)
def test_silence_that_would_do_nothing_is_rejected(story, subject, seconds, error):
    """A mistyped name would otherwise let the messages through."""
    with pytest.raises(error):
        transact(story, lambda tx: add_silence(tx, subject, seconds))


def test_silence_of_a_removed_node_ends_after_its_alert(story):
    """If it ended sooner, the alert would be sent."""
    for subject in ("node/w1", "node/m1", "backup"):
        transact(story, partial(add_silence, text=subject, seconds=600))
    story.set_node("w1", NodeState.DOWN)
    story.wait(60)
    transact(story, lambda tx: tx.delete(Node, "w1"))
    assert find_orphans(story.view) == []
    assert story.wait(30) == []
    assert [row.subject for row in find_orphans(story.view)] == ["node/w1"]


def test_new_channel_gets_what_is_wrong_now_and_no_history(story):
    """Nor does it get the end of an earlier alert."""
    outage(story, 60, 60)
    story.set_node("m3", NodeState.DOWN)
    story.wait(60)
    story.put(AlertChannel(id="new", name="new"))
    story.wait(5)
    assert story.got["new"] == ["firing node-down node/m3"]


def test_alerts_and_their_texts_are_bounded():
    """Control characters of users' text do not reach a terminal."""
    texts = dict.fromkeys(("summary", "affects", "advice"), "\x1b[2J\n" + "x" * 1000)
    many = [
        Condition(rule="r", identity=str(i), subject="s", summary="", affects="", advice="")
        for i in range(2100)
    ]
    many[0] = replace(many[0], **texts)
    alerts = tracker.Tracker(random.Random(1)).decide([], [], many, tracker.Moment(1, 1))
    assert len(alerts) == tracker.ACTIVE_MAX
    assert (len(alerts[0].summary), alerts[0].summary.isprintable()) == (500, True)
    history = [Alert(id=str(i), resolved_at=i) for i in range(1, tracker.HISTORY_MAX + 3)]
    assert [row.id for row in tracker.find_forgotten(history + alerts, 2000)] == ["2", "1"]
    assert len(tracker.find_forgotten(history + alerts, 31 * 86_400)) == len(history)


def test_one_of_the_remaining_managers_reports_a_lost_quorum(story):
    """If the others have announced a reboot, it waits for ten minutes."""
    voters = frozenset({"m1", "m2", "m3", "m4", "m5"})
    facts = story.facts._replace(voters=voters, unreachable=frozenset({"m3", "m4", "m5"}))

    def judge(name):
        (found,) = find_local_problems(story.view, facts, Standing(name, has_lost_quorum=True))
        return found.is_muted, found.hold_seconds

    assert [judge("m1"), judge("m2")] == [(False, 30), (True, 30)]
    (unknown,) = find_local_problems(story.view, story.facts, Standing("m1", has_lost_quorum=True))
    assert unknown.hold_seconds == 30
    story.change(Node, "m3", absence=Absence(departure=Departure.SHUTDOWN))
    assert judge("m1") == (False, 600)


@pytest.mark.parametrize(
    ("unreachable", "standing", "blames_disk", "offers_new_cluster"),
    [
        ({"m3"}, {}, False, False),
        ({"m3"}, {"is_leader": True}, True, False),
        ({"m3"}, {"disk_error": "no space"}, True, False),
        (set(), {}, True, False),
        ({"m2", "m3"}, {}, False, True),
    ],
)
def test_lost_quorum_blames_a_disk_only_if_no_cut_link_explains_it(
    story, unreachable, standing, blames_disk, offers_new_cluster
):
    """In the first and the last case, m2 and m3 may have a quorum without m1."""
    facts = story.facts._replace(unreachable=frozenset(unreachable))
    standing = Standing("m1", has_lost_quorum=True, **standing)
    found = next(find_local_problems(story.view, facts, standing))
    assert ("can store changes" in found.summary) == blames_disk
    assert found.advice.startswith("If swarm node ls on another manager") != blames_disk
    assert ("--force-new-cluster" in found.advice) == offers_new_cluster


def test_managers_that_hear_each_other_at_times_agree_on_the_sender(story):
    """The other one sends it only once the first has been silent for long."""

    def is_muted(*silent):
        facts = story.facts._replace(unreachable=frozenset({"m1", "m3"}), silent=frozenset(silent))
        (found,) = find_local_problems(story.view, facts, Standing("m2", has_lost_quorum=True))
        return found.is_muted

    assert [is_muted("m3"), is_muted("m1", "m3")] == [True, False]


def test_a_manager_that_is_heard_between_observations_is_not_silent():
    """The log calls it reachable for a second only. A dead one is silent before the hold ends."""
    manager, clock, found = Mock(), Mock(), []
    manager.store.view().cluster = None
    observer = Observer(manager, None, clock)
    for now in range(100, 132, 2):
        clock.monotonic.return_value = now
        manager.raft.status.return_value = [
            MemberStatus(1, "dead", "", True, False, False, heard_at=90),
            MemberStatus(2, "full", "", True, False, False, heard_at=now // 10 * 10 - 1.5),
        ]
        found.append(observer.observe().silent)
    assert found == [set()] * 11 + [{"dead"}] * 5


def test_the_leader_that_ends_an_outage_has_not_led_in_vain():
    """Otherwise it would send the alert that another manager has sent."""
    progress = Progress(0)
    assert progress.observe(60, has_leader=True, applied=0, proposed=1)
    assert not progress.has_led_in_vain(60)
    progress.observe(62, has_leader=False, applied=0, proposed=0)
    progress.observe(64, has_leader=True, applied=0, proposed=2)
    assert progress.has_led_in_vain(64)
    progress.observe(66, has_leader=True, applied=2, proposed=3)
    assert not progress.has_led_in_vain(66)


def test_managers_that_respond_but_cannot_write_are_no_quorum(story):
    """A leader that commits nothing sends it, since its followers notice nothing."""
    facts = story.facts._replace(unreachable=frozenset({"m2"}))
    (lost,) = find_local_problems(story.view, facts, Standing("m3", True, is_leader=True))
    assert not lost.is_muted
    assert "cannot reach m2, and too few of the managers that respond can store" in lost.summary
    (full,) = find_local_problems(story.view, story.facts, Standing("m3", disk_error="full"))
    assert (full.rule, "does not count for the quorum" in full.affects) == (
        "state-not-stored",
        True,
    )
    alone = story.facts._replace(voters=frozenset({"m1"}))
    (full,) = find_local_problems(story.view, alone, Standing("m1", True, "full"))
    assert "nothing can be changed" in full.affects


@pytest.mark.parametrize(
    ("has_leader", "step", "backlog", "is_stalled"),
    [(False, 0, 0, True), (True, 0, 1, True), (True, 0, 0, False), (True, 1, 5, False)],
)
def test_log_is_stalled_without_a_leader_or_a_commit(has_leader, step, backlog, is_stalled):
    """One that is idle or busy is not."""
    progress, found = Progress(0), []
    for now in range(0, 10, 2):
        applied = 7 + now * step
        found.append(
            progress.observe(
                now, has_leader=has_leader, applied=applied, proposed=applied + backlog
            )
        )
    assert found == [False, False] + [is_stalled] * 3
