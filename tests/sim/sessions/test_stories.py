"""Sessions keep their invariants under faults, and the checks notice planted mistakes."""

import asyncio
from functools import partial

import msgspec
import pytest
import structlog

from manager.dispatcher.hosting.feed import Feed
from manager.dispatcher.hosting.host import SessionHost
from manager.dispatcher.hosting.session import HostedSession
from manager.dispatcher.machine import DispatcherMachine
from manager.dispatcher.session_hosts import IMBALANCE, SETTLE_SECONDS
from nodeport.sessions.client import DispatcherClient
from proto.sessions import resuming
from proto.sessions.hosting import Report, Ticket
from tests.support.repetitions import FIRST_SEED, choose_cases, choose_seeds

from . import checks, scripts
from .story import LARGE, SMALL, random_faults, run

pytestmark = pytest.mark.long

SMALL_SEEDS = choose_seeds(3, 10)
LARGE_SEEDS = choose_cases((), SMALL_SEEDS[::10])
SEEDS_PER_MISTAKE_MAX = 20


@pytest.fixture(autouse=True)
def _quiet():
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger("critical"))
    yield
    structlog.reset_defaults()


@pytest.fixture(autouse=True)
def _few_rejoins(monkeypatch):
    """Let sessions wait for their registration, as they do among thousands."""
    monkeypatch.setattr("manager.dispatcher.hosting.rejoins.UNANSWERED_MAX", 4)


def passed(seed, node_count, script):
    """Play a story that must violate nothing, and return its counts."""
    story = run(seed, node_count, script)
    assert not story.checks.violations, "\n".join((str(story.checks.violations), *story.trace))
    return story.checks.counts


@pytest.mark.repeated
@pytest.mark.parametrize(
    ("node_count", "seed"),
    [
        *((SMALL, seed) for seed in SMALL_SEEDS),
        *((LARGE, seed) for seed in LARGE_SEEDS),
    ],
)
def test_random_faults(node_count, seed):
    """All invariants hold, in stories in which tasks start and stop."""
    counts = passed(seed, node_count, random_faults)
    assert counts["reports"] > node_count
    assert counts["drains"]


@pytest.mark.parametrize("node_count", [SMALL, LARGE])
def test_a_node_that_loses_one_link_is_not_marked_down(node_count):
    """It has a session with another manager before its timeout is over."""
    assert not passed(FIRST_SEED, node_count, scripts.cut_from_own_manager)["nodes down"]


def test_nodes_leave_a_manager_that_has_lost_the_leader():
    """They move, and the checks see that none is marked down."""
    assert passed(FIRST_SEED, SMALL, scripts.cut_host_from_leader)["moves"] >= SMALL


@pytest.mark.parametrize("script", [scripts.reconnect_often, scripts.remove_behind_snapshot])
def test_scripts_of_the_planted_mistakes_pass_without_them(script):
    """A drain holds a stop in a new session too, and a snapshot ends a removed node's session."""
    assert passed(FIRST_SEED, SMALL, script)["reports"]


def test_a_large_cluster_spreads_its_sessions_and_keeps_them_with_a_new_leader():
    """The leader has none; after a hand-over they move, and not one is lost."""

    async def check_spread(story):
        await asyncio.sleep(SETTLE_SECONDS + 3.0)
        hosts = story.cluster.hosts
        shares = [hosts[name].session_count for name in hosts if name != story.leader()]
        assert sum(shares) == LARGE
        assert max(shares) <= LARGE / 2 * (1 + IMBALANCE) + 1

    async def script(story):
        await check_spread(story)
        counts, leader = story.checks.counts.copy(), story.leader()
        await story.hand_over()
        await check_spread(story)
        since = story.checks.counts - counts
        assert story.leader() != leader
        assert since["moves"]
        assert not since["sessions lost or refused"]
        await random_faults(story, rounds=1)

    passed(FIRST_SEED, LARGE, script)


# --- planted mistakes ---


def ignore_the_version_of_tickets(patch):
    """A host builds messages from whatever state it has."""
    put = Feed.put

    def put_unversioned(feed, order):
        is_ticket = isinstance(order, Ticket)
        return put(feed, msgspec.structs.replace(order, version=0) if is_ticket else order)

    patch(Feed, "put", put_unversioned)


def acknowledge_at_the_host(patch):
    """A host acknowledges a report when it has passed it on."""

    async def update_statuses(session, updates):
        session._host.post(Report(session.key, 0, statuses=tuple(updates)))

    patch(HostedSession, "update_statuses", update_statuses)


def miss_removals_in_snapshots(patch):
    """A host does not look whether its node is still in the state."""
    next_message = Feed.next_message

    class WithNode:
        def __init__(self, view, node_id):
            self._view = view
            self.nodes = {node_id: view.nodes.get(node_id)}

        def __getattr__(self, name):
            return getattr(self._view, name)

    def next_for_anybody(feed, view, directory):
        return next_message(feed, WithNode(view, feed._session.node_id), directory)

    patch(Feed, "next_message", next_for_anybody)


def serve_only_at_the_leader(patch):
    """Followers take no sessions, as in earlier versions."""
    patch(SessionHost, "_takes_sessions", lambda _host: False)


def ignore_the_advice_to_move(patch):
    """Nodes stay with a manager that has lost the leader."""
    patch(DispatcherClient, "_move", staticmethod(partial(asyncio.sleep, 0)))


def confirm_networks_at_the_host(patch):
    """A host confirms an update of networks when it has sent it."""
    take_confirmation = Feed.take_confirmation

    def confirm_all(feed):
        feed.applied(2**62, ())
        return take_confirmation(feed)

    patch(Feed, "take_confirmation", confirm_all)


def forget_drains_in_new_sessions(patch):
    """The first assignments of a session have the stops that still wait."""
    patch(DispatcherMachine, "_is_held", lambda _machine, _task_id: False)


def resume_by_task_ids(patch):
    """A node that reconnects is not sent the changes of tasks that it has."""
    patch(resuming, "fingerprint", lambda _assignment: b"same")


@pytest.mark.parametrize(
    ("plant", "script", "violation"),
    [
        (ignore_the_version_of_tickets, scripts.reconnect_often, checks.BACKWARDS),
        (acknowledge_at_the_host, scripts.gather_at_follower, checks.LOST),
        (miss_removals_in_snapshots, scripts.remove_behind_snapshot, checks.LEAKED),
        (serve_only_at_the_leader, scripts.cut_from_leader, checks.STAYS_DOWN),
        (ignore_the_advice_to_move, scripts.cut_host_from_leader, checks.BLAMED),
        (confirm_networks_at_the_host, scripts.gather_at_follower, checks.UNDRAINED),
        (forget_drains_in_new_sessions, scripts.reconnect_often, checks.UNDRAINED),
        (resume_by_task_ids, scripts.reconnect_often, checks.DIVERGED),
    ],
)
def test_a_planted_mistake_is_noticed(monkeypatch, plant, script, violation):
    """Each check fails when the mechanism behind it is broken."""
    plant(monkeypatch.setattr)
    stories = (run(seed, SMALL, script) for seed in range(SEEDS_PER_MISTAKE_MAX))
    assert any(violation in story.checks.violations for story in stories)
