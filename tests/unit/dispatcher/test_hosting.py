"""The pure parts of hosted sessions: tickets, feeds, a host's standing and the leader's hosts."""

from collections import Counter

import msgspec
import pytest

from manager.dispatcher import session_hosts
from manager.dispatcher.assignments import changed_assignments, complete_assignments
from manager.dispatcher.events import HostHeard, HostLost, Registration
from manager.dispatcher.hosted_session import TicketSession
from manager.dispatcher.hosting import standing
from manager.dispatcher.hosting.feed import WAITING_MAX, Feed
from manager.dispatcher.liveness.heartbeats import JITTER, HeartbeatSettings
from manager.dispatcher.networking.networks import NetworkDirectory
from manager.store.transaction import Transaction
from proto.errors import RemovedError, UnavailableError
from proto.networking.networks import NetworkUpdate
from proto.objects import Network, Node, NodeDescription, NodeState, Task, TaskStatus
from proto.sessions.assignments import AssignmentChanges, CompleteAssignments, Numbered, SessionInfo
from proto.sessions.hosting import ANY_MANAGER, Greeting, Ticket
from proto.sessions.resuming import fingerprint
from proto.sessions.spread import cut_seconds, return_seconds, spread_seconds
from proto.states import TaskState
from tests.unit.dispatcher.driver import Driver
from tests.unit.dispatcher.test_networks import RUNNING, view_of
from tests.unit.dispatcher.test_outages import set_wait

replace = msgspec.structs.replace

INFO = SessionInfo(session_id="first", node=Node(id="n1"))
STOPPED = replace(RUNNING, desired_state=TaskState.SHUTDOWN)
TIMEOUT = 3.0
LARGE = 1000


def registration(**greeting):
    """Return that of the node n1 at a follower."""
    return Registration(
        node_id="n1", description=NodeDescription(), greeting=Greeting(attempt=1, **greeting)
    )


class Host:
    """One feed with the state of its manager."""

    def __init__(self, *rows, **greeting):
        self.view = view_of(Network(id="net"), *rows)
        self.directory = NetworkDirectory(self.view)
        self.feed = Feed(registration(**greeting), INFO)
        assert self.messages() == [INFO]

    def change(self, function):
        """Commit a transaction."""
        tx = Transaction(self.view, 2.0)
        function(tx)
        self.view = tx.to_view()
        self.feed.has_stale_networks |= "n1" in self.directory.apply(self.view, tx.to_changes())
        for _, task_id in changed_assignments(self.view, tx.to_changes()):
            self.feed.task_changed(task_id)

    def stop_task(self):
        """Commit the stop of the task t."""
        self.change(lambda tx: tx.update(replace(STOPPED, version=tx.tasks.get("t").version)))

    def messages(self, **ticket):
        """Return all that the node is sent, after a ticket if one is described."""
        if ticket:
            self.feed.put(Ticket(**{"version": self.view.version, **ticket}))
        return list(iter(lambda: self.feed.next_message(self.view, self.directory), None))

    def desired(self, **ticket):
        """Return the desired states that the node is sent."""
        contents = [m.content for m in self.messages(**ticket) if isinstance(m, Numbered)]
        return {
            assignment.task.id: assignment.task.desired_state
            for content in contents
            for assignment in getattr(content, "updated", None)
            or getattr(content, "assignments", ())
        }


# --- feed ---


def test_a_ticket_waits_for_its_version():
    """Nothing is built from an older state; then the networks come before the tasks."""
    host = Host(RUNNING)
    assert host.messages(version=host.view.version + 1, is_complete=True, networks=7) == []
    assert host.feed.is_waiting

    host.change(lambda tx: tx.create(Node(id="n2")))
    networks, tasks = host.messages()
    assert isinstance(networks, NetworkUpdate)
    assert isinstance(tasks.content, CompleteAssignments)
    assert not host.feed.is_waiting


def test_a_stop_is_sent_only_when_a_ticket_releases_it_and_is_never_taken_back():
    """The host's state may be ahead of the drain, and a new leader may drain the task again."""
    host = Host(STOPPED)
    assert host.desired(is_complete=True) == {"t": TaskState.RUNNING}
    assert host.desired(tasks=("t",), stops=("t",)) == {"t": TaskState.SHUTDOWN}

    host.feed.uplink_lost()
    assert host.desired(is_complete=True) == {}
    assert host.desired(tasks=("t",)) == {"t": TaskState.SHUTDOWN}


def test_a_new_uplink_sends_only_the_differences():
    """Its first ticket is complete."""
    host = Host(RUNNING, replace(RUNNING, id="same"), replace(RUNNING, id="gone"))
    host.messages(is_complete=True)
    host.feed.uplink_lost()
    host.stop_task()
    host.change(lambda tx: tx.delete(Task, "gone"))

    changes = host.messages(is_complete=True, stops=("t",))[-1].content
    assert [assignment.task.id for assignment in changes.updated] == ["t"]
    assert changes.removed == ("gone",)


def test_a_stop_that_is_held_back_outlasts_several_uplinks():
    """No further change of the state announces it when a leader at last releases it."""
    host = Host(RUNNING)
    host.messages(is_complete=True)
    host.stop_task()
    assert host.desired(tasks=("t",)) == {"t": TaskState.RUNNING}
    host.feed.uplink_lost()
    assert host.desired(is_complete=True) == {}
    host.feed.uplink_lost()
    assert host.desired(is_complete=True, stops=("t",)) == {"t": TaskState.SHUTDOWN}


def test_a_node_resumes_with_the_tasks_that_it_has():
    """Its first message is empty if nothing has changed."""
    (known,) = complete_assignments(view_of(RUNNING), "n1").assignments
    host = Host(RUNNING, tasks={"t": fingerprint(known)})
    assert host.messages(is_complete=True)[-1].content == AssignmentChanges()


def test_a_task_that_drains_when_its_node_resumes_is_stopped_by_the_next_leader():
    """No message of this session has named the task before."""
    (known,) = complete_assignments(view_of(RUNNING), "n1").assignments
    host = Host(STOPPED, tasks={"t": fingerprint(known)})
    assert host.desired(is_complete=True) == {}
    host.feed.uplink_lost()
    assert host.desired(is_complete=True, stops=("t",)) == {"t": TaskState.SHUTDOWN}


def test_confirmations_are_translated_to_the_leaders_versions():
    """Each is passed on once, and only after the node has applied the update of that ticket."""
    host = Host(RUNNING)
    first = host.messages(is_complete=True, networks=70)[0]
    host.stop_task()
    (second,) = host.messages(networks=71)
    assert host.feed.take_confirmation() is None

    host.feed.applied(first.version, ())
    assert host.feed.take_confirmation() == (70, ())
    assert host.feed.take_confirmation() is None
    host.feed.applied(second.version, ("t",))
    assert host.feed.take_confirmation() == (71, ("t",))

    assert host.messages(networks=72) == []
    assert host.feed.take_confirmation() == (72, ("t",))


def test_a_removed_node_is_sent_nothing_from_a_snapshot():
    """There is no event for the removal then."""
    host = Host(RUNNING)
    host.messages(is_complete=True)
    host.change(lambda tx: tx.delete(Node, "n1"))
    host.directory = NetworkDirectory(host.view)
    with pytest.raises(RemovedError):
        host.messages()


def test_the_advice_to_move_is_given_and_withdrawn():
    """The session keeps its ID with another leader, whose information is no news."""
    host = Host()
    host.feed.set_adrift(is_adrift=True)
    assert host.messages() == [replace(INFO, move_to=ANY_MANAGER)]
    host.feed.tell(replace(INFO, session_id="second"))
    assert host.messages() == []
    host.feed.set_adrift(is_adrift=False)
    assert host.messages() == [INFO]


def test_only_so_many_tickets_wait():
    """A host that stays behind must not fill its memory."""
    feed = Host().feed
    assert all(feed.put(Ticket(version=99)) for _ in range(WAITING_MAX))
    assert not feed.put(Ticket(version=99))


# --- tickets ---


def test_tickets_name_the_changes_and_the_released_stops():
    """The information comes first, then one complete ticket, then what is released."""
    ended = replace(STOPPED, id="ended", status=TaskStatus(state=TaskState.SHUTDOWN))
    view = view_of(STOPPED, replace(STOPPED, id="held"), replace(RUNNING, id="runs"), ended)
    networks, session = NetworkDirectory(view), TicketSession(registration(), INFO)
    assert session.next_ticket(view, networks, ()) is None
    assert session.next_message(view, networks) == INFO

    complete = Ticket(view.version, networks.version, is_complete=True, stops=("t",))
    assert session.next_ticket(view, networks, {"held"}) == complete
    session.task_changed("held")
    session.task_changed("deleted")
    assert session.next_ticket(view, networks, ()) is None

    session.release()
    changes = Ticket(view.version, tasks=("held", "deleted"), stops=("held",))
    assert session.next_ticket(view, networks, ()) == changes
    session.networks_changed()
    assert session.next_ticket(view, networks, ()) == Ticket(view.version, networks.version)
    assert session.next_ticket(view, networks, ()) is None
    assert session.next_message(view, networks) is None


# --- standing ---


def test_a_host_is_current_while_it_has_a_recent_state_of_the_leader():
    """A constant small lag is fine; what counts is the age of the version that it has reached."""
    state = standing.Standing()
    assert not state.is_current(5, 100.0)
    for second in range(10):
        state.heard(10 + second, 100.0 + second)
        assert state.is_current(9 + second, 100.0 + second) is bool(second)

    state.heard(30, 108.0 + standing.ADRIFT_SECONDS)
    assert not state.is_current(18, 108.0 + standing.ADRIFT_SECONDS)
    assert state.is_current(30, 108.0 + standing.ADRIFT_SECONDS)


def test_a_host_gives_up_only_after_its_nodes_have_had_the_time_to_move():
    """That takes longer in a large cluster."""
    state = standing.Standing()
    state.heard(1, 0.0)
    assert state.is_current(1, 0.0)
    assert not state.is_hopeless(5, standing.GIVE_UP_SECONDS)
    assert state.is_hopeless(5, standing.GIVE_UP_SECONDS + 1)
    assert not state.is_hopeless(LARGE, standing.GIVE_UP_SECONDS + return_seconds(LARGE))


# --- hosts ---


def hosts_with(now, **counts):
    """Return the leader a with followers that were heard in each second, and their nodes."""
    known = session_hosts.Hosts("a")
    for host_id, count in counts.items():
        for second in range(int(now) + 1):
            known.heard(host_id, second, TIMEOUT, is_behind=False)
        for number in range(count):
            known.add(host_id, f"{host_id}{number}")
    return known


def test_a_silent_host_excuses_its_nodes_until_it_has_caught_up():
    """A host without an uplink does not; its nodes have been given their time."""
    known = hosts_with(0, b=1)
    assert not known.is_excused("b", 1.0, TIMEOUT)
    assert known.is_excused("b", 2.0, TIMEOUT)
    known.heard("b", 2.5, TIMEOUT, is_behind=False)
    assert known.is_excused("b", 3.0, TIMEOUT)
    assert not known.is_excused("b", 2.5 + session_hosts.RECOVERY_SECONDS, TIMEOUT)
    assert known.lost("b", 9.0) == 2.5
    assert not known.is_excused("b", 9.0, TIMEOUT)


def test_nodes_are_sent_to_the_follower_with_the_fewest_that_is_fit():
    """Not in a small cluster, and not to one that is behind or silent."""
    known = hosts_with(0, a=0, b=2, c=1)
    assert known.least_loaded(5, 0.0, TIMEOUT) is None
    assert known.least_loaded(LARGE, 0.0, TIMEOUT) == "c"
    known.heard("c", 0.5, TIMEOUT, is_behind=True)
    assert known.least_loaded(LARGE, 0.5, TIMEOUT) == "b"
    assert known.least_loaded(LARGE, 2.0, TIMEOUT) is None


def test_the_leader_gives_its_nodes_away_at_a_limited_rate():
    """It waits for the followers to settle, and advises a node only once in a long time."""
    assert hosts_with(1, a=10, b=0).moves(LARGE, 1.0, TIMEOUT) == {}
    assert hosts_with(10, a=10, b=0).moves(5_000, 10.0, TIMEOUT) == {}
    known = hosts_with(10, a=session_hosts.MOVES_PER_SECOND + 10, b=0, c=0)
    first, second, third = (known.moves(LARGE, 10.0, TIMEOUT) for _ in range(3))
    assert Counter(first.values()) == dict.fromkeys("bc", session_hosts.MOVES_PER_SECOND // 2)
    assert (len(second), third) == (10, {})
    assert not first.keys() & second.keys()


@pytest.mark.parametrize(("b", "c", "moved"), [(55, 45, 0), (100, 0, 39)])
def test_followers_give_away_only_what_exceeds_their_share_by_much(b, c, moved):
    """Each move costs a handshake."""
    moves = hosts_with(10, b=b, c=c).moves(LARGE, 10.0, TIMEOUT)
    assert list(moves.values()) == ["c"] * moved


# --- the machine ---


def test_a_session_that_a_node_has_left_cannot_come_back():
    """Its former host registers it again on a new uplink."""
    driver = Driver(Node(id="n1"))
    present = driver.open("n1", instance="i", greeting=Greeting(attempt=2))
    stale = driver.open("n1", instance="i", greeting=Greeting(attempt=1), host_id="b", is_kept=True)
    assert isinstance(stale, UnavailableError)
    assert driver.sessions == {"n1": present}


def test_a_session_that_opens_after_its_host_was_lost_gets_the_time_to_move():
    """In a large cluster its node waits for its turn."""
    driver = Driver(*(Node(id=f"n{number}") for number in range(200)))
    set_wait(driver, "0s")
    driver.pass_time(30.0)
    driver.store_all()
    driver.do(HostHeard("b", False))
    driver.register("n1", greeting=Greeting(attempt=1), host_id="b")
    driver.do(HostLost("b", ()))
    driver.store_all()
    driver.end("n1")

    for seconds, state in (
        (return_seconds(200), NodeState.READY),
        (TIMEOUT + 1 + cut_seconds(200), NodeState.DOWN),
    ):
        driver.pass_time(seconds)
        driver.store_all()
        assert driver.view.nodes.get("n1").status.state is state


@pytest.mark.parametrize(("nodes", "seconds"), [(5, 2.0), (1_000, 4.56), (5_000, 14.8)])
def test_a_host_of_many_nodes_advises_them_to_move_later(nodes, seconds):
    """They still have their turn before the leader stops waiting for them."""
    state = standing.Standing()
    state.heard(10, 100.0)
    assert not state.is_adrift(10, nodes, 100.0 + seconds - 0.01)
    assert state.is_adrift(10, nodes, 100.0 + seconds + 0.01)
    assert seconds + spread_seconds(nodes) <= standing.ADRIFT_SECONDS + return_seconds(nodes)


def test_every_leader_gives_a_node_the_same_heartbeat_period():
    """The periods of different nodes still cover the whole range."""
    periods = [HeartbeatSettings().of_node(f"node{number}") for number in range(1_000)]
    assert periods == [HeartbeatSettings().of_node(f"node{number}") for number in range(1_000)]
    shares = [period / HeartbeatSettings().period_seconds - 1 for period in periods]
    assert -JITTER <= min(shares) < -0.9 * JITTER
    assert 0.9 * JITTER < max(shares) <= JITTER
