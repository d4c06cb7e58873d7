"""Safety rules of snapshots and compaction."""

import pytest

from proto.errors import InvariantViolationError
from raft.core import (
    HardState,
    RemoveMember,
    Snapshot,
)
from raft.core.messages import (
    AppendReply,
    Heartbeat,
    Install,
    Vote,
    VoteReply,
)
from tests.unit.raft_core.driver import (
    acknowledge,
    build_append,
    build_membership,
    deliver,
    select,
    start_follower,
    start_leader,
    start_new_leader,
)


def test_snapshot_replaces_a_conflicting_log_and_its_membership():
    """An entry at the snapshot's index is no match if its term differs."""
    core, snapshot = start_follower(), Snapshot(2, 3, build_membership((1, 2)))
    core.step(Install(2, 1, 3, snapshot))
    ready = core.ready()
    assert (ready.snapshot, ready.committed) == (snapshot, None)
    assert (core.log.last, core.membership.voters) == (2, (1, 2))


def test_matching_snapshot_keeps_later_entries():
    """They may have been acknowledged, but the snapshot does not confirm them."""
    core = start_follower()
    output = deliver(core, Install(2, 1, 3, Snapshot(2, 2, build_membership())))
    assert (output.sent, output.applied, core.log.last) == ([AppendReply(1, 2, 3, 2)], [b"a"], 3)


@pytest.mark.parametrize(
    "message", [Install(2, 1, 3, Snapshot(1, 1, build_membership())), build_append((1, 1))]
)
def test_message_from_before_the_snapshot_changes_nothing(message):
    """The reply confirms the committed entries only."""
    core = start_follower(stored=HardState(2, 0, 2))
    core.compact(2, 0)
    assert deliver(core, message).sent == [AppendReply(1, 2, 3, 2)]
    assert (core.log.commit, core.log.last) == (2, 3)


def test_snapshot_has_the_term_and_membership_of_its_index():
    """A later change may still be undone."""
    core = start_leader()
    core.propose_change(RemoveMember(3))
    assert core.describe_snapshot(3) == Snapshot(3, 2, build_membership())


def test_snapshot_covers_only_committed_and_applied_entries():
    """Other entries would be dropped without being in the state."""
    core = start_follower()
    with pytest.raises(InvariantViolationError):
        core.describe_snapshot(2)
    core.step(Heartbeat(2, 1, 2, 2, 0))
    with pytest.raises(InvariantViolationError):
        core.compact(2, 0)


def test_compaction_keeps_the_terms_and_positions_of_later_entries():
    """Entry 4 starts a term, and entry 5 is replaced afterwards."""
    core = start_follower()
    deliver(core, build_append((3, 2), b"c", b"old", commit=3))
    for index in (1, 3):
        core.compact(index, 0)
        core.check()
    assert deliver(core, build_append((4, 3), b"d", term=4, commit=5)).applied == [b"c", b"d"]


def test_compacted_entries_count_in_a_vote():
    """An empty log ends where its snapshot does."""
    core = start_follower(stored=HardState(2, 0, 3))
    core.compact(3, 0)
    assert deliver(core, Vote(2, 1, 3, 2, 2, False)).sent == [VoteReply(1, 2, 3, False)]


def test_sent_snapshot_is_no_acknowledgement():
    """The peer may crash before it has installed it."""
    core = start_new_leader()
    acknowledge(core, 4, 2)
    core.compact(4, 0)
    assert select(Install, deliver(core, AppendReply(3, 1, 3, 3, True, 1, 1)))
    core.snapshot_sent(3, is_sent=True)
    assert core.matched() == [(2, 4), (3, 0)]
