"""Safety rules of log matching, committing and applying."""

import pytest

from proto.errors import ForgottenEntriesError, InvariantViolationError
from raft.core import (
    NOBODY,
    Entries,
    HardState,
    Snapshot,
)
from raft.core.messages import (
    Append,
    AppendReply,
    Heartbeat,
    Install,
    TimeoutNow,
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
    tick,
)


@pytest.mark.parametrize("previous", [(3, 1), (3, 3), (4, 2)])
@pytest.mark.parametrize("data", [(), (b"c",)])
def test_append_needs_a_matching_previous_entry(previous, data):
    """A rejected append changes neither the log nor the commit index."""
    core = start_follower()
    (reply,) = deliver(core, build_append(previous, *data, commit=3)).sent
    assert reply.is_rejected
    assert (core.log.last, core.log.commit) == (3, 1)


def test_conflict_replaces_the_rest_of_the_log():
    """The replacement is stored, too."""
    core = start_follower()
    core.step(build_append((1, 1), b"c"))
    assert core.log.last == 2
    assert core.ready().entries == Entries(2, [b"c"], ((2, 3),))


def test_conflict_is_found_after_matching_entries():
    """The leader has three entries of term 2, and this log only the first two."""
    core = start_follower()
    deliver(core, build_append((3, 2), b"old"))
    core.step(Append(3, 1, 4, 1, 1, 4, Entries(2, [b"a", b"b", b"c"], ((2, 2),))))
    assert deliver(core).applied == [b"a", b"b", b"c"]


def test_late_append_removes_nothing():
    """The entries after it may have been acknowledged."""
    core = start_follower()
    deliver(core, build_append((1, 1), b"a", term=2))
    assert core.log.last == 3


def test_committed_entry_is_never_replaced():
    """The member stops instead."""
    core = start_follower(stored=HardState(2, 0, 3))
    with pytest.raises(InvariantViolationError):
        core.step(build_append((2, 2), b"c"))


@pytest.mark.parametrize(
    "message",
    [
        build_append((3, 2), b"c"),
        Heartbeat(2, 1, 3, 3, 1),
        Install(2, 1, 3, Snapshot(9, 3, build_membership())),
    ],
)
def test_leader_of_an_older_term_is_rejected(message):
    """It gets the newer term, and no acknowledgement."""
    core = start_follower(stored=HardState(4, 0, 1))
    assert deliver(core, message).sent == [AppendReply(1, 2, 4, 0, is_rejected=True)]
    assert (core.log.last, core.log.commit, core.leader) == (3, 1, NOBODY)


def test_follower_acknowledges_and_commits_only_matched_entries():
    """Its entry 3 may differ from the leader's."""
    output = deliver(start_follower(), build_append((2, 2), commit=3))
    assert (output.sent, output.applied) == ([AppendReply(1, 2, 3, 2)], [b"a"])


def test_heartbeat_commits_only_matched_entries():
    """A heartbeat has no previous entry that the follower could check."""
    core = start_new_leader()
    sent = select(Heartbeat, acknowledge(core, 4, 2)) + select(Heartbeat, tick(core))
    assert {(message.to, message.commit) for message in sent} == {(2, 4), (3, 0)}


def test_commit_needs_a_majority_of_distinct_voters():
    """Half is too few; sent entries, duplicates, learners and strangers add nothing."""
    core = start_leader(voters=(1, 2, 3, 4), learners=(5,))
    core.propose([b"c"])
    deliver(core)
    assert acknowledge(core, 5, 5, 9, 2, 2).applied == []
    assert acknowledge(core, 5, 3).applied == [b"c"]


def test_older_entries_commit_only_with_one_of_the_leaders_term():
    """Until then another leader may replace them; see figure 8 of the Raft paper."""
    core = start_new_leader()
    assert acknowledge(core, 3, 2).applied == []
    assert acknowledge(core, 4, 2).applied == [b"a", b"b", b""]


@pytest.mark.parametrize("reply", [AppendReply(2, 1, 2, 4), AppendReply(2, 1, 3, 4, True, 3, 2)])
def test_stale_or_rejecting_reply_commits_nothing(reply):
    """Neither says that the peer has this leader's entry."""
    assert deliver(start_new_leader(), reply).applied == []


def test_reelected_leader_forgets_what_its_peers_had():
    """Another leader may have replaced their entries."""
    core = start_leader()
    deliver(core, TimeoutNow(2, 1, 4))
    deliver(core, VoteReply(2, 1, 5, True))
    assert core.matched() == [(2, 0), (3, 0)]


def test_committed_entries_are_applied_once_and_in_order():
    """A late heartbeat does not lower the commit index."""
    core = start_follower()
    applied = [deliver(core, Heartbeat(2, 1, 2, commit, 0)).applied for commit in (2, 2, 3, 1)]
    assert (applied, core.log.commit) == ([[b"a"], [], [b"b"], []], 3)


def test_member_that_lost_acknowledged_entries_stops():
    """It must not vote with the shorter log."""
    with pytest.raises(ForgottenEntriesError):
        start_follower().step(Heartbeat(2, 1, 2, 4, 1))
