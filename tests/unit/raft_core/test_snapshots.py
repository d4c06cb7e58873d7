"""Snapshots: what is dropped for them, what describes them, and how a peer gets one."""

import random

import pytest

from proto.errors import InvariantViolationError
from raft.core import AddLearner, Core, CoreConfig, Membership, RaftID, Snapshot
from raft.core.messages import Append, AppendReply, HeartbeatReply, Install

ONE, THREE = RaftID(1), RaftID(3)


def sent_to(leader, peer):
    """Take what a leader sends now; return what is for one peer."""
    sent = []
    while (ready := leader.ready()) is not None:
        if ready.has_to_store:
            leader.persisted(ready.number)
        sent += [message for message in ready.messages if message.to == peer]
    return sent


@pytest.fixture
def offering(group):
    """Return a leader that has just offered a snapshot of entry 6 to member 3."""
    cores = group(3)
    leader = cores.elect(1)
    cores.isolate(3)
    leader.propose([b"x"] * 4)
    cores.settle()
    leader.compact(6, 0)
    leader.unreachable(THREE)
    leader.step(HeartbeatReply(THREE, ONE, leader.term, leader._round))
    leader.propose([b"y"])
    assert sent_to(leader, THREE) == [Install(ONE, THREE, leader.term, leader.snapshot)]
    return leader


def test_a_new_leader_sends_no_snapshot_to_a_peer_that_was_only_unreachable(group):
    """The peer has all that the leader has compacted, but has not said so in this term."""
    cores = group(3)
    cores.elect(1).propose([b"x"] * 4)
    cores.settle()
    cores.tick(2)
    cores.isolate(3)
    cores.cores[1].transfer_leader(RaftID(2))
    cores.settle()
    leader = cores.cores[2]
    assert leader.is_leader
    leader.compact(6, 0)
    leader.unreachable(THREE)
    leader.step(HeartbeatReply(THREE, RaftID(2), leader.term, leader._round))
    assert [type(message) for message in sent_to(leader, THREE)] == [Append]


def test_the_newest_snapshot_stays(group):
    """An older one, or the same again, drops nothing and takes nobody's place."""
    leader = group(1).elect(1)
    leader.propose([b"x"] * 8)
    ready = leader.ready()
    leader.persisted(ready.number)
    assert leader.ready().committed.last == 10
    leader.compact(8, 2)
    for index in (5, 8):
        leader.compact(index, 0)
        assert (leader.snapshot.index, leader.log.start) == (8, 6)


def test_only_what_is_committed_and_known_is_described(group):
    """The rest may change, or nobody knows its term any more."""
    cores = group(3)
    leader = cores.elect(1)
    leader.propose([b"x"] * 4)
    cores.settle()
    leader.compact(4, 0)
    cores.isolate(1)
    leader.propose([b"y"])
    assert leader.describe_snapshot(6) == Snapshot(6, 2, leader.membership)
    for index in (3, 7):
        with pytest.raises(InvariantViolationError, match=f"a snapshot of {index}: the log has 4"):
            leader.describe_snapshot(index)


def test_the_state_of_a_member_that_joins_is_described():
    """It has applied nothing, which is a state as well."""
    core = Core(CoreConfig(id=ONE), random.Random(1))
    assert core.describe_snapshot(0) == Snapshot(0, 0, Membership())


def test_a_snapshot_that_could_not_be_sent_is_offered_again(offering):
    """Once the peer answers."""
    offering.snapshot_sent(THREE, is_sent=False)
    assert sent_to(offering, THREE) == []
    for _ in range(2):
        offering.step(HeartbeatReply(THREE, ONE, offering.term, offering._round))
    offering.step(AppendReply(THREE, ONE, offering.term, 0, True, 0, 0))
    assert [type(message) for message in sent_to(offering, THREE)] == [Install]


def test_after_a_snapshot_the_rest_follows(offering):
    """When the peer says that it has it."""
    offering.snapshot_sent(THREE, is_sent=True)
    assert sent_to(offering, THREE) == []
    offering.step(AppendReply(THREE, ONE, offering.term, 6))
    (message,) = sent_to(offering, THREE)
    assert isinstance(message, Append)
    assert (message.previous_index, message.entries.data) == (6, [b"y"])


def test_a_late_report_of_a_snapshot_changes_nothing(offering):
    """The peer has it, has answered, and gets entries as they come; or it has left."""
    offering.step(AppendReply(THREE, ONE, offering.term, 7))
    offering.snapshot_sent(THREE, is_sent=False)
    offering.snapshot_sent(RaftID(9), is_sent=True)
    for data in (b"a", b"b"):
        offering.propose([data])
        (message,) = sent_to(offering, THREE)
        assert message.entries.data == [data]


def test_the_membership_between_two_changes_is_known_after_old_entries_were_dropped(group):
    """The later change is in the log already, but not in force at the entries before it."""
    leader = group(1).elect(1)
    before = leader.membership
    leader.propose([b"x"] * 3)
    leader.propose_change(AddLearner(THREE))
    while (ready := leader.ready()) is not None:
        if ready.has_to_store:
            leader.persisted(ready.number)
    leader.compact(3, 0)
    assert leader.describe_snapshot(4) == Snapshot(4, 2, before)
    assert leader.describe_snapshot(6).membership != before
