"""The dispatcher's decisions against simple models."""

import contextlib
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from manager.dispatcher.assignments import (
    CHANGES_MAX,
    GATHER_SECONDS_MAX,
    complete_assignments,
    flush_at,
    touched_nodes,
)
from manager.dispatcher.events import Registration
from manager.dispatcher.liveness.heartbeats import (
    BUCKET_SECONDS,
    GRACE_SECONDS_MAX,
    REGISTRATIONS_BURST,
    Grace,
    HeartbeatSettings,
    Timeouts,
)
from manager.dispatcher.networking.networks import NetworkDirectory
from manager.dispatcher.session import Session
from manager.store.tables import View
from manager.store.transaction import Transaction
from nodeport.access.rate_limit import Allowance
from nodeport.remotes import WEIGHT_BAD, WEIGHT_GOOD, Remotes
from nodeport.sessions import wire
from proto.errors import InvalidError
from proto.objects import (
    ClusterSpec,
    Node,
    NodeDescription,
    ServiceSpec,
    ServiceSpecVersion,
    Task,
    TaskStatus,
)
from proto.sessions.assignments import Chain, CompleteAssignments, Numbered, SessionInfo
from proto.sessions.managers import ManagerPeer
from proto.sessions.spread import RETURNS_PER_SECOND, spread_seconds
from proto.states import TaskState

NODES = ("a", "b", "c")

# --- which nodes have failed ---

steps = st.lists(
    st.tuples(
        st.sampled_from(["restart", "extend", "limit", "forget", "expired"]),
        st.sampled_from(NODES),
        st.floats(0, 3),  # the time that passes before
        st.floats(0, 10),  # how much time a node is given
    ),
    max_size=60,
)


@given(steps, st.floats(0.3, 5))
def test_timeouts_are_a_table_of_deadlines(steps, timeout_seconds):
    """The wheel finds who is silent for too long, at most a bucket late, and nobody else."""
    timeouts, model, now = Timeouts(timeout_seconds), {}, 100.0
    for kind, node, passed, more in steps:
        now += passed
        match kind:
            case "restart":
                timeouts.restart(node, now)
                model[node] = now + timeout_seconds
            case "extend":
                timeouts.extend(node, now + more)
                model[node] = max(model.get(node, 0.0), now + more)
            case "limit":
                timeouts.limit(node, now + more)
                model |= {one: min(model[one], now + more) for one in {node} & model.keys()}
            case "forget":
                timeouts.forget(node)
                model.pop(node, None)
            case "expired":
                for node_id in timeouts.expired(now):
                    assert model.pop(node_id) <= now
                for until in model.values():
                    assert until > now - BUCKET_SECONDS
        timeouts.check()
        assert model.keys() == {node for node in NODES if node in timeouts}
        assert (timeouts.next_at() is None) is not bool(model)
        if model:
            assert timeouts.next_at() <= min(model.values()) + BUCKET_SECONDS


@given(steps, st.floats(0.3, 5), st.floats(0.3, 5))
def test_a_loop_that_asks_when_it_has_to_is_in_time(steps, timeout_seconds, other_seconds):
    """RequestReceived at `next_at` each time, the wheel is never late by more than a bucket."""
    timeouts, model, now = Timeouts(timeout_seconds), {}, 100.0
    for i, (_, node, passed, _) in enumerate(steps):
        end = now + passed
        while (at := timeouts.next_at()) is not None and at <= end:
            now = max(now, at)
            for node_id in timeouts.expired(now):
                until = model.pop(node_id)
                assert until <= now <= until + 2 * BUCKET_SECONDS
        now = end
        if i == len(steps) // 2:
            timeout_seconds = other_seconds
            timeouts.set_timeout(timeout_seconds)
        timeouts.restart(node, now)
        model[node] = now + timeout_seconds
        timeouts.check()


@given(st.lists(st.floats(0, 30), max_size=100), st.floats(0.3, 5))
def test_grace_is_twice_the_silence_and_has_an_end(gaps, timeout_seconds):
    """It never shrinks, and no stream of returning nodes makes it last for ever."""
    grace, now = Grace(0.0, timeout_seconds), 0.0
    assert grace.until == 2 * timeout_seconds
    for gap in gaps:
        now += gap
        before = grace.until
        grace.returned(now)
        assert before <= grace.until <= max(GRACE_SECONDS_MAX, 2 * timeout_seconds)
        if now < before and grace.until < GRACE_SECONDS_MAX:
            assert grace.until >= now + timeout_seconds


@given(st.floats(0.1, 60), st.integers(1, 200))
def test_a_node_that_registers_often_does_not_fail(timeout_seconds, attempts):
    """However often it came: it is let in again within a third of the time that it has."""
    settings = HeartbeatSettings(timeout_seconds / 3, timeout_seconds)
    limit = Allowance(settings.registrations())
    waits = [limit.take(NODES[0], 0.0) for _ in range(attempts)]
    assert sum(not wait for wait in waits) >= min(attempts, REGISTRATIONS_BURST - 1)
    assert max(waits) <= min(timeout_seconds / 3, 1.0)
    assert limit.take(NODES[1], 0.0) == 0.0


@given(st.integers(0, 10**12), st.integers(-5, 100), st.integers())
def test_the_heartbeats_are_the_clusters(period_ns, missed, seed):
    """A drawn period differs by a tenth at most, and silence lasts at least one period."""
    spec = ClusterSpec(dispatcher_heartbeat_ns=period_ns, dispatcher_heartbeats_missed_max=missed)
    settings = HeartbeatSettings.of(spec)

    drawn = settings.drawn(random.Random(seed))

    assert settings.period_seconds * 0.9 <= drawn <= settings.period_seconds * 1.1
    assert settings.timeout_seconds >= settings.period_seconds >= 0.1


@given(st.integers(0, 100_000))
def test_a_return_is_spread_as_far_as_it_must(nodes):
    """Few nodes come at once; many no faster than a manager takes them, and not much slower."""
    seconds = spread_seconds(nodes)

    if nodes <= 32:
        assert seconds == 0
    else:
        assert nodes / RETURNS_PER_SECOND <= seconds <= 1.26 * nodes / RETURNS_PER_SECOND


# --- what a node is sent ---


@given(st.floats(0, 1e6), st.floats(0, 1e6), st.integers(0, 5000))
def test_a_change_waits_for_others_only_shortly(now, last, told):
    """Never in the past, never longer than the gathering, and after a pause at once."""
    at = flush_at(now, min(last, now), told)

    assert now <= at <= now + GATHER_SECONDS_MAX
    if last <= now - GATHER_SECONDS_MAX:
        assert at == now


states = st.sampled_from(
    [TaskState.PENDING, TaskState.ASSIGNED, TaskState.RUNNING, TaskState.FAILED, TaskState.ORPHANED]
)
desired = st.sampled_from([TaskState.RUNNING, TaskState.SHUTDOWN])
task_changes = st.lists(
    st.tuples(
        st.sampled_from([f"t{i}" for i in range(6)]),
        st.sampled_from(["", "me", "other"]),
        states,
        desired,
        st.booleans(),  # the task goes
        st.sampled_from(["", "read", "resync"]),
    ),
    max_size=40,
)


class Follower:
    """A node that reads a session's messages and keeps what they lead to."""

    def __init__(self, view):
        info = SessionInfo(session_id="s", node=Node(id="me"))
        registration = Registration(node_id="me", description=NodeDescription())
        self.session = Session(registration, info)
        self.known = {}
        self._chain = Chain()
        self._view = view
        assert self.session.next_message(view(), NetworkDirectory(view())) is info

    def read(self):
        """Read all that there is."""
        self.session.release()
        while (
            message := self.session.next_message(self._view(), NetworkDirectory(self._view()))
        ) is not None:
            assert isinstance(message, Numbered)
            assert self._chain.accept(
                is_complete=message.is_complete,
                applies_to=message.applies_to,
                results_in=message.results_in,
            )
            self._take(message.content)

    def _take(self, content):
        if isinstance(content, CompleteAssignments):
            self.known = {a.task.id: a.task.desired_state for a in content.assignments}
            return
        assert len(content.updated) + len(content.removed) <= CHANGES_MAX
        self.known.update({a.task.id: a.task.desired_state for a in content.updated})
        for task_id in content.removed:
            self.known.pop(task_id, None)


def changed(view, task_id, node, state, wanted, *, goes):
    """Write or delete a task; return the transaction."""
    tx = Transaction(view, 1.0)
    old = tx.tasks.get(task_id)
    if goes:
        if old is not None:
            tx.delete("tasks", task_id)
        return tx
    row = Task(
        id=task_id,
        version=old.version if old is not None else 0,
        service_id="svc",
        spec_version=1,
        node_id=node,
        desired_state=wanted,
        status=TaskStatus(state=state),
    )
    _ = tx.update(row) if old is not None else tx.create(row)
    return tx


@given(task_changes)
def test_a_node_that_follows_the_chain_knows_its_tasks(story):
    """Whatever happens between two reads, the messages lead to what a fresh session would get."""
    tx = Transaction(View.empty(), 1.0)
    spec = ServiceSpec(name="web")
    tx.create(ServiceSpecVersion(id="svc.1", service_id="svc", spec_version=1, spec=spec))
    views = [tx.to_view()]
    follower = Follower(lambda: views[-1])
    follower.read()
    for task_id, node, state, wanted, goes, then in story:
        tx = changed(views[-1], task_id, node, state, wanted, goes=goes)
        views.append(tx.to_view())
        for change in tx.to_changes():
            for node_id, touched in touched_nodes(change):
                if node_id == "me":
                    follower.session.task_changed(touched)
        if then == "resync":
            follower.session.resync()
        if then:
            follower.read()
    follower.read()
    fresh = complete_assignments(views[-1], "me")
    assert follower.known == {a.task.id: a.task.desired_state for a in fresh.assignments}


@given(st.binary(max_size=300))
def test_bytes_that_are_no_message_are_refused(data):
    """What an agent sends is either read or refused with an error of ours."""
    for read in (wire.description_of, wire.updates_of):
        with contextlib.suppress(InvalidError):
            read(data)
    with pytest.raises(InvalidError, match="cannot be read"):
        wire.updates_of(b"\xc1" + data)


# --- which manager ---

peers = st.builds(
    ManagerPeer,
    st.sampled_from(["", "m1", "m2", "m3"]),
    st.sampled_from(["", "h1:1", "h2:1", "h3:1", "h4:1"]),
    st.integers(-5, 20),
)


@given(
    st.lists(
        st.one_of(
            st.tuples(st.just("add"), st.lists(peers, max_size=3)),
            st.tuples(st.just("replace"), st.lists(peers, max_size=3)),
            st.tuples(
                st.just("observe"), st.tuples(st.sampled_from(["h1:1", "x:1"]), st.booleans())
            ),
        ),
        max_size=30,
    ),
    st.integers(),
)
def test_remotes_stay_usable(steps, seed):
    """Weights are positive and bounded, no node has two addresses, and none is known no more."""
    remotes, rng = Remotes(), random.Random(seed)
    had_some = False
    for kind, given_ in steps:
        match kind:
            case "add":
                remotes.add(given_)
            case "replace":
                remotes.replace(given_)
            case "observe":
                remotes.observe(given_[0], is_good=given_[1])
        known = remotes.peers()
        had_some = had_some or bool(known)
        assert bool(known) is had_some
        names = [peer.node_id for peer in known if peer.node_id]
        assert len(names) == len(set(names))
        assert {peer.address for peer in known} == remotes.weights().keys()
        assert all(WEIGHT_BAD <= weight <= 20 for weight in remotes.weights().values())
        tried = set()
        while (peer := remotes.choose(rng, tried=tried)) is not None:
            assert peer.address not in tried
            tried.add(peer.address)
        assert tried == remotes.weights().keys()


def test_a_manager_that_fails_is_chosen_seldom_and_found_again():
    """A few failures make it a hundred times less likely; successes bring it back."""
    remotes = Remotes([ManagerPeer("m1", "good:1"), ManagerPeer("m2", "bad:1")])
    for _ in range(10):
        remotes.observe("bad:1", is_good=False)
        remotes.observe("good:1", is_good=True)
    rng = random.Random(1)
    chosen = [remotes.choose(rng).address for _ in range(2_000)]
    assert 1 <= chosen.count("bad:1") <= 100
    for _ in range(10):
        remotes.observe("bad:1", is_good=True)
    assert remotes.weights()["bad:1"] > WEIGHT_GOOD * 0.99
