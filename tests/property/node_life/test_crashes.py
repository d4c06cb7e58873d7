"""The daemon is killed between any two instructions: what the next start makes of it."""

import pytest

from node.statemachine import events as on
from node.statemachine.states import State

from .world import FORCE, INIT, JOIN, LEAVE, World, broke, move


def founded():
    """A cluster of one."""
    world = World()
    world.start()
    world.drive(INIT)
    return world


def joined():
    """A worker."""
    world = World()
    world.start()
    world.drive(JOIN)
    return world


def drive(world, event):
    """Let an event come to its end; return what was done."""
    done = []

    def crashes(carried_out):
        done[:] = carried_out
        return False

    assert world.drive(event, crashes=crashes)
    return done


def wanted(world, role):
    """Let the leader want a role; return the event that makes the node follow."""
    world.hear(role)
    return on.AttemptDue()


def starting(world):
    """Let the daemon start anew; return what it begins with."""
    world.crash()
    return on.DaemonStarted(identity=world.identity)


def forced(world):
    """Make the event of a new cluster out of one that had more managers."""
    world.is_alone = False
    return FORCE


def joining(world):
    """Make the event of a node that joins as a manager."""
    world.is_let_in_as_manager = True
    return JOIN


def rejoining(world):
    """Let a manager forget what it had confirmed, and the group let it go."""
    world.drive(broke(7))
    world.member_id = 8
    return wanted(world, "manager")


def moved(world):
    """Let the daemon start on a machine with another address."""
    world.new_host = "10.0.0.9"
    return starting(world)


def forgetting(world):
    """Let a forced cluster be taken up of which only the identity and the log are written."""
    world.drive(forced(world), crashes=lambda done: isinstance(done[-1], on.ForceLog))
    return on.DaemonStarted(identity=world.identity)


NOBODY, WORKER, MANAGER = State.INACTIVE, State.WORKER, State.MANAGER
CASES = {
    "init": (
        World,
        lambda _: INIT,
        [
            ("RemoveIdentity", NOBODY),
            ("ClearRemains", NOBODY),
            ("MarkFounding", NOBODY),
            ("CreateCluster", NOBODY),
            ("SaveCertificate", NOBODY),
            ("Serve", NOBODY),
            ("WriteIdentity", MANAGER),
            ("StartAgent", MANAGER),
            ("UnmarkFounding", MANAGER),
        ],
    ),
    "join as a worker": (
        World,
        lambda _: JOIN,
        [
            ("AskToJoin", NOBODY),
            ("RemoveIdentity", NOBODY),
            ("ClearRemains", NOBODY),
            ("SaveCertificate", NOBODY),
            ("ReachManagers", NOBODY),
            ("RememberManagers", NOBODY),
            ("WriteIdentity", WORKER),
            ("FollowLeader", WORKER),
            ("StartAgent", WORKER),
        ],
    ),
    "join as a manager": (
        World,
        joining,
        [
            ("AskToJoin", NOBODY),
            ("RemoveIdentity", NOBODY),
            ("ClearRemains", NOBODY),
            ("SaveCertificate", NOBODY),
            ("ReachManagers", NOBODY),
            ("RememberManagers", NOBODY),
            ("AskToBeAdmitted", NOBODY),
            ("ClearLog", NOBODY),
            ("CreateMember", NOBODY),
            ("RememberMembers", NOBODY),
            ("WriteIdentity", MANAGER),
            ("SealKey", MANAGER),
            ("Serve", MANAGER),
            ("StartAgent", MANAGER),
        ],
    ),
    "promotion": (
        joined,
        lambda world: wanted(world, "manager"),
        [
            ("RenewCertificate", WORKER),
            ("AskToBeAdmitted", WORKER),
            ("ClearLog", WORKER),
            ("CreateMember", WORKER),
            ("RememberMembers", WORKER),
            ("WriteIdentity", MANAGER),
            ("SealKey", MANAGER),
            ("Serve", MANAGER),
        ],
    ),
    "demotion": (
        founded,
        lambda world: wanted(world, "worker"),
        [
            ("FollowLeader", MANAGER),
            ("StopManager", MANAGER),
            ("UnsealKey", MANAGER),
            ("WriteIdentity", WORKER),
            ("ClearLog", WORKER),
            ("RenewCertificate", WORKER),
        ],
    ),
    "a manager that forgot and is let in anew": (
        founded,
        rejoining,
        [
            ("AskToBeAdmitted", MANAGER),
            ("FollowLeader", MANAGER),
            ("StopManager", MANAGER),
            ("UnsealKey", MANAGER),
            ("WriteIdentity", WORKER),
            ("ClearLog", WORKER),
            ("RenewCertificate", WORKER),
        ],
    ),
    "a forced new cluster": (
        founded,
        forced,
        [
            ("StopManager", MANAGER),
            ("StopFollowing", MANAGER),
            ("DropCertificate", MANAGER),
            ("WriteIdentity", MANAGER),
            ("ForceLog", MANAGER),
            ("RememberManagers", MANAGER),
            ("RecallManagers", MANAGER),
            ("OpenLog", MANAGER),
            ("OpenCertificate", MANAGER),
            ("RefuseCopy", MANAGER),
            ("FindAddress", MANAGER),
            ("Serve", MANAGER),
            ("ForgetOthers", MANAGER),
            ("WriteIdentity", MANAGER),
            ("SettleForced", MANAGER),
        ],
    ),
    "a start at another address": (
        founded,
        moved,
        [
            ("StartAgent", MANAGER),
            ("RecallManagers", MANAGER),
            ("OpenLog", MANAGER),
            ("OpenCertificate", MANAGER),
            ("RefuseCopy", MANAGER),
            ("FindAddress", MANAGER),
            ("WriteIdentity", MANAGER),
            ("Serve", MANAGER),
        ],
    ),
    "a change of the address": (
        founded,
        lambda world: on.AddressesChanged(identity=move(world.identity)),
        [
            ("WriteIdentity", MANAGER),
            ("StopManager", MANAGER),
            ("RecallManagers", MANAGER),
            ("OpenLog", MANAGER),
            ("OpenCertificate", MANAGER),
            ("RefuseCopy", MANAGER),
            ("FindAddress", MANAGER),
            ("Serve", MANAGER),
        ],
    ),
    "leave": (
        founded,
        lambda _: LEAVE,
        [
            ("LeaveGroup", MANAGER),
            ("WriteIdentity", NOBODY),
            ("StopManager", NOBODY),
            ("StopFollowing", NOBODY),
            ("RemoveContainers", NOBODY),
            ("DropCertificate", NOBODY),
            ("RemoveRules", NOBODY),
            ("ClearRemains", NOBODY),
            ("RemoveIdentity", NOBODY),
        ],
    ),
}
POINTS = [
    pytest.param(begin, event, place, steps, id=f"{name}: after {place + 1} {step}")
    for name, (begin, event, steps) in CASES.items()
    for place, (step, _) in enumerate(steps)
]


@pytest.mark.parametrize(("begin", "event", "place", "steps"), POINTS)
def test_the_next_start_goes_on_from_what_is_on_the_disk(begin, event, place, steps):
    """It is what the identity says, and works without anybody's help."""
    world = begin()
    done = []

    def crashes(carried_out):
        done[:] = carried_out
        return len(carried_out) == place + 1

    assert not world.drive(event(world), crashes=crashes)
    assert [name for name, _ in steps[: place + 1]] == [type(one).__name__ for one in done]

    world.start()

    assert steps[place][1] is world.life.state
    world.check_rest()
    assert world.containers is (world.life.state is not State.INACTIVE)


@pytest.mark.parametrize(("begin", "event", "steps"), CASES.values(), ids=CASES)
def test_there_is_no_other_moment_to_be_killed_at(begin, event, steps):
    """The lists above are whole."""
    world = begin()
    done = drive(world, event(world))
    assert [name for name, _ in steps] == [type(one).__name__ for one in done]


@pytest.mark.parametrize("name", ["init", "join as a worker", "join as a manager"])
def test_what_fails_to_begin_leaves_nothing(name):
    """Whatever it was that failed; and the cluster forgets the node that it had let in."""
    begin, event, steps = CASES[name]
    for place, (step, _) in enumerate(steps):
        if step in {"FollowLeader", "StartAgent"}:
            continue  # they never fail
        if step == "UnmarkFounding":
            continue  # the cluster has begun by then
        world = begin()
        asked = []

        def fails(instruction, asked=asked, place=place):
            asked.append(instruction)
            return len(asked) == place + 1

        assert world.drive(event(world), fails=fails)
        assert world.life.state is State.INACTIVE
        assert (world.identity, world.log, world.certificate) == (None, None, None), step
        assert not world.is_known
        assert not world.rules


def test_a_crash_before_the_log_is_forced_leaves_the_cluster_as_it_was():
    """The identity promises a new cluster, the log knows the others: they are not forgotten."""
    world = founded()
    world.drive(forced(world), crashes=lambda done: isinstance(done[-1], on.WriteIdentity))
    done = drive(world, on.DaemonStarted(identity=world.identity))
    assert not any(isinstance(one, on.ForgetOthers) for one in done)
    assert not world.identity.is_forced


def test_a_crash_after_the_log_was_forced_makes_the_others_forgotten():
    """Whatever happens in between."""
    world = founded()
    done = drive(world, forgetting(world))
    assert any(isinstance(one, on.ForgetOthers) for one in done)
    assert not world.identity.is_forced


def test_a_member_that_forgot_joins_anew_under_another_number():
    """As a worker that is promoted."""
    world = founded()
    world.drive(rejoining(world))
    world.settle()
    assert world.life.state is State.MANAGER
    assert world.log == "member 8"


@pytest.mark.parametrize("count", range(1, len(CASES["init"][2]) + 1))
def test_the_next_start_removes_the_log_of_an_interrupted_founding(count):
    """That of a restore has secrets. A cluster that has its identity keeps its log."""
    world = World()
    world.drive(INIT, crashes=lambda done: len(done) == count)
    is_founded = world.identity is not None

    world.start()

    assert is_founded is (world.log is not None)
    assert is_founded is (world.certificate is not None)
    assert not world.is_marked


def test_a_start_keeps_a_log_whose_identity_was_lost():
    """The operator may put the file back, and the log may be the only one of its cluster."""
    world = founded()
    world.crash()
    world.identity = None

    world.start()

    assert world.log is not None
