"""Lives of chance: requests, wishes of the leader, failures and crashes at any instruction."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.statemachine import events as on
from node.statemachine.states import State
from proto.errors import UnavailableError

from .world import INIT, JOIN, REQUESTS, World, broke

# These report nothing: what can go wrong in them is logged and changes nothing.
NEVER_FAIL = (
    on.StopManager,
    on.StopFollowing,
    on.DropCertificate,
    on.RemoveRules,
    on.WithdrawNode,
    on.LeaveGroup,
    on.ServeLocked,
    on.RecallManagers,
    on.FollowLeader,
    on.StartAgent,
    on.AdoptContainers,
)

ways = st.fixed_dictionaries(
    {
        "is_let_in_as_manager": st.booleans(),
        "is_locked": st.booleans(),
        "is_alone": st.booleans(),
        "is_expelled": st.booleans(),
        "member_id": st.sampled_from([7, 8]),
        "new_host": st.sampled_from(["", "", "10.0.0.9"]),
    }
)
steps = st.tuples(
    st.sampled_from(
        [INIT, JOIN, *REQUESTS, "wait", "wait", "worker", "manager", "break", "forget"]
    ),
    ways,
    st.sampled_from(["well", "well", "fail once", "fail", "crash", "worker", "manager"]),
    st.integers(0, 15),
)


def take(world, what, way, place):
    """Let one thing happen, in a way that concerns its instruction at `place`.

    It fails, or all do from there on; it is the last before a crash; or the leader wants another
    role after it.
    """
    asked = []

    def fails(instruction):
        if isinstance(instruction, NEVER_FAIL):
            return False
        asked.append(instruction)
        return (
            len(asked) > place if way == "fail" else way == "fail once" and len(asked) == place + 1
        )

    def crashes(done):
        return way == "crash" and len(done) > place

    def hears(done):
        return way if way in {"worker", "manager"} and len(done) == place + 1 else None

    ways = {"fails": fails, "crashes": crashes, "hears": hears}
    match what:
        case "wait":
            return world.wait(**ways)
        case "worker" | "manager":
            if world.has_client or world.is_serving:
                world.hear(what, must_renew=True)
            return True
        case "break" | "forget":
            if world.life.state is not State.MANAGER:
                return True
            return world.drive(broke(world.member_id if what == "forget" else 0), **ways)
        case _:
            return world.drive(what, **ways)


@settings(max_examples=200)
@given(st.lists(steps, max_size=12))
def test_a_life_goes_on_from_wherever_it_is(story):
    """At each rest the node is what its state says, and when nothing fails any more it works."""
    world = World()
    for what, changes, way, place in story:
        for name, value in changes.items():
            setattr(world, name, value)
        if not take(world, what, way, place):
            world.start()
        world.check_rest()

    world.is_locked = False
    for _ in range(3):
        world.settle()
        world.check_rest()
    assert world.life.state in {
        State.INACTIVE,
        State.WORKER,
        State.MANAGER,
        State.LOCKED,  # waits for its operator
        State.FORGETFUL,  # likewise
        State.LEAVING,
    }
    if world.life.state in {State.WORKER, State.MANAGER}:
        assert world.life.desired.is_met(world.life.state)


@settings(max_examples=100)
@given(st.lists(steps, max_size=8), st.integers(0, 9))
def test_whoever_leaves_leaves_nothing(story, place):
    """Whenever the daemon is killed while it leaves, the next start brings it to its end."""
    world = World()
    for what, changes, way, at in story:
        for name, value in changes.items():
            setattr(world, name, value)
        if not take(world, what, way, at):
            world.start()
    if world.life.identity is None:
        return  # it is in no cluster, even if a disk that fails kept the identity of a failed join
    leave = on.LeaveRequested(is_forced=True)
    if not world.drive(leave, crashes=lambda done: len(done) > place):
        world.start()

    assert world.life.state is State.INACTIVE
    assert not world.containers
    assert not world.rules
    assert (world.identity, world.log, world.certificate) == (None, None, None)


def test_a_mark_that_a_full_disk_refuses_does_not_keep_a_node_from_leaving():
    """The identity is removed at once instead."""
    world = World()
    world.start()
    world.drive(INIT)

    world.drive(
        on.LeaveRequested(is_forced=True),
        fails=lambda one: isinstance(one, on.WriteIdentity) and UnavailableError("no space left"),
    )

    assert world.life.state is State.INACTIVE
    assert not world.containers


def test_a_second_leave_removes_an_identity_that_the_first_could_neither_mark_nor_remove():
    """Otherwise a crash would leave a manager's identity without its log."""
    world = World()
    world.start()
    world.drive(INIT)
    leave = on.LeaveRequested(is_forced=True)
    world.drive(leave, fails=lambda step: isinstance(step, on.WriteIdentity | on.RemoveIdentity))
    assert not world.identity.is_leaving

    world.drive(leave)

    assert world.life.state is State.INACTIVE
    assert (world.identity, world.log) == (None, None)


@pytest.mark.parametrize("place", range(7))
def test_a_second_leave_is_completed_after_a_crash(place):
    """The first could not write the mark, so the second writes it before it removes anything."""
    world = World()
    world.start()
    world.drive(INIT)
    leave = on.LeaveRequested(is_forced=True)
    world.drive(leave, fails=lambda step: isinstance(step, on.WriteIdentity | on.RemoveIdentity))

    assert not world.drive(leave, crashes=lambda done: len(done) > place)
    world.start()

    assert world.life.state is State.INACTIVE
    assert (world.containers, world.rules) == (False, False)
    assert (world.identity, world.log, world.certificate) == (None, None, None)


def test_what_the_leader_wants_while_something_is_done_counts_afterwards():
    """A manager that just stopped, since its log forgot something, hears that it is demoted."""
    world = World()
    world.start()
    world.drive(INIT)

    world.drive(broke(7), hears=lambda done: "worker" if len(done) == 2 else None)
    world.settle()

    assert world.life.state is State.WORKER
