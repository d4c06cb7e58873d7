"""Safety rules of storage: nothing is promised or counted that a crash could undo."""

import pytest

from raft.core import (
    HardState,
    Snapshot,
)
from raft.core.messages import (
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    Install,
    TimeoutNow,
    Vote,
    VoteReply,
)
from tests.unit.raft_core.driver import (
    build_append,
    build_membership,
    deliver,
    start_follower,
    start_leader,
    start_member,
)


@pytest.mark.parametrize(
    ("message", "replies"),
    [
        (Vote(2, 1, 3, 3, 2, False), [VoteReply(1, 2, 3, True)]),
        (Vote(2, 1, 3, 3, 2, True), [VoteReply(1, 2, 3, True)]),
        (build_append((3, 2), b"c"), [AppendReply(1, 2, 3, 4)]),
        (Install(2, 1, 3, Snapshot(9, 3, build_membership())), [AppendReply(1, 2, 3, 9)]),
        (Heartbeat(2, 1, 3, 1, 1), [HeartbeatReply(1, 2, 3, 1)]),
    ],
)
def test_reply_waits_for_the_disk(message, replies):
    """So does the reply to a duplicate, although that has nothing new to store."""
    core = start_follower()
    for is_first in (True, False):
        core.step(message)
        ready = core.ready()
        assert (ready.has_to_store, ready.messages, ready.messages_after) == (is_first, [], replies)


def test_append_covered_by_an_unstored_snapshot_waits_for_the_disk():
    """Its reply acknowledges the snapshot."""
    core = start_follower()
    core.step(Install(2, 1, 3, Snapshot(9, 3, build_membership())))
    core.ready()
    core.step(build_append((3, 2), b"c"))
    assert core.ready().messages_after == [AppendReply(1, 2, 3, 9)]


def test_snapshot_of_the_stored_term_is_tracked_until_it_is_durable():
    """It needs a write although term and vote stay the same."""
    core = start_follower()
    core.step(Install(2, 1, 2, Snapshot(9, 2, build_membership())))
    ready = core.ready()
    assert core.log.durable < 9
    core.persisted(ready.number)
    assert core.log.durable == 9


def test_vote_survives_a_restart():
    """It is stored even if the term has not changed."""
    core = start_follower()
    core.step(Vote(2, 1, 2, 3, 2, False))
    core = start_follower(stored=core.ready().hard_state)
    assert deliver(core, Vote(3, 1, 2, 3, 2, False)).sent == [VoteReply(1, 3, 2, False)]


def test_vote_requests_wait_for_the_disk():
    """They name a last entry that a crash could still remove."""
    core = start_follower()
    core.step(TimeoutNow(2, 1, 2))
    ready = core.ready()
    assert (ready.hard_state, ready.messages) == (HardState(3, 1, 1), [])


def test_own_vote_counts_when_it_is_durable():
    """The end of an earlier write is not enough."""
    core = start_follower(voters=(1,))
    core.campaign()
    first = core.ready()
    core.campaign()
    second = core.ready()
    core.persisted(first.number)
    assert not core.is_leader
    core.persisted(second.number)
    assert core.is_leader


def test_leaders_copy_counts_when_it_is_durable():
    """Each write covers only its own entries."""
    core = start_leader()
    core.propose([b"c"])
    first = core.ready()
    core.propose([b"d"])
    core.ready()
    core.step(AppendReply(2, 1, 3, 6))
    assert core.log.commit == 4
    core.persisted(first.number)
    assert core.log.commit == 5


@pytest.mark.parametrize("previous", [(1, 1), (3, 2)])
def test_entry_is_applied_when_it_is_durable(previous):
    """The write of an entry that it has replaced does not count, finished or not."""
    core = start_follower()
    core.step(build_append((3, 2), b"old"))
    first = core.ready()
    core.step(build_append(previous, b"new", term=4, commit=4))
    second = core.ready()
    core.persisted(first.number)
    assert deliver(core).applied == []
    core.persisted(second.number)
    assert deliver(core).applied == [b"new"]


def test_writes_before_a_snapshot_do_not_make_it_durable():
    """They belong to the log that it has replaced."""
    core = start_follower()
    core.step(build_append((3, 2), b"old"))
    first = core.ready()
    core.step(Install(2, 1, 4, Snapshot(2, 4, build_membership())))
    core.ready()
    core.persisted(first.number)
    assert core.log.durable < 2


def test_crash_between_hard_state_and_entries_commits_no_old_entry():
    """The entry that was to be replaced is still on disk."""
    core = start_follower()
    core.step(build_append((2, 2), b"c", commit=3))
    restarted = start_member(stored=core.ready().hard_state)
    assert deliver(restarted).applied[1:] == [b"a"]
