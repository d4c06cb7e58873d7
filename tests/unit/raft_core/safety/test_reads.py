"""Safety rules of linearizable reads and leases."""

import pytest

from raft.core import (
    Demote,
    ReadState,
)
from raft.core.messages import (
    Heartbeat,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    ReadReply,
    ReadRequest,
    Vote,
    VoteReply,
)
from tests.unit.raft_core.driver import (
    ELECTION_TICKS,
    FixedRandom,
    acknowledge,
    deliver,
    select,
    start_follower,
    start_leader,
    start_member,
    start_new_leader,
    tick,
)


def read(core):
    """Start read 7; return the reads that may be served now."""
    core.read_index(7)
    return deliver(core).reads


def confirm(core, number, *peers):
    """Answer a round of heartbeats; return the reads that may be served now."""
    return deliver(core, *(HeartbeatReply(peer, 1, core.term, number) for peer in peers)).reads


def start_lease_holder():
    """Return a leader that serves reads without asking."""
    core = start_leader(has_lease_reads=True)
    tick(core)
    confirm(core, 1, 2, 3)
    assert read(core) == [ReadState(7, 4)]
    return core


def test_read_needs_a_majority_of_distinct_voters():
    """Duplicates, learners, strangers and replies of an older term add nothing."""
    core = start_leader(voters=(1, 2, 3, 4), learners=(5,))
    assert read(core) == []
    core.step(HeartbeatReply(4, 1, 2, 1))
    assert confirm(core, 1, 5, 9, 2, 2) == []
    assert confirm(core, 1, 3) == [ReadState(7, 4)]


def test_read_needs_a_round_that_was_sent_after_it():
    """Another member may have been elected since an earlier round."""
    core = start_leader()
    tick(core)
    assert read(core) + confirm(core, 1, 2) == []
    assert confirm(core, 2, 2) == [ReadState(7, 4)]


@pytest.mark.parametrize("has_lease_reads", [False, True])
def test_read_waits_for_a_commit_in_the_leaders_term(has_lease_reads):
    """Until then the leader's commit index may be too low."""
    core = start_new_leader(has_lease_reads=has_lease_reads)
    tick(core)
    assert confirm(core, 1, 2) + read(core) == []
    assert acknowledge(core, 4, 2).reads + confirm(core, 2, 2) == [ReadState(7, 4)]


def test_first_commit_does_not_confirm_a_read():
    """The acknowledgement may have been sent before the read began."""
    core = start_new_leader()
    assert read(core) + acknowledge(core, 4, 2).reads == []


@pytest.mark.parametrize("start", [start_new_leader, start_leader])
def test_deposed_leader_fails_its_reads(start):
    """The caller asks the new leader."""
    core = start()
    read(core)
    output = deliver(core, Heartbeat(2, 1, 4, 1, 1))
    assert (output.reads, output.reads_failed) == ([], [7])


def test_followers_read_is_confirmed_like_the_leaders():
    """The leader may have been deposed without knowing."""
    core = start_leader()
    assert select(ReadReply, deliver(core, ReadRequest(2, 1, 3, 7, 99))) == []
    assert deliver(core, HeartbeatReply(3, 1, 3, 1)).sent == [ReadReply(1, 2, 3, 7, 4, 99)]


def test_follower_reads_at_the_index_that_this_run_was_given():
    """A read before the restart may have had the same number."""
    lives = []
    for seed in (1, 2):
        core = start_follower(rng=FixedRandom(seed))
        deliver(core, Heartbeat(2, 1, 2, 1, 1))
        core.read_index(7)
        lives += [request.life for request in deliver(core).sent]
    assert deliver(core, ReadReply(2, 1, 2, 7, 3, lives[0])).reads == []
    assert deliver(core, ReadReply(2, 1, 2, 7, 9, lives[1])).reads == [ReadState(7, 9)]


def test_leases_are_off_by_default():
    """They depend on clocks."""
    core = start_leader()
    tick(core)
    assert confirm(core, 1, 2, 3) + read(core) == []


def test_lease_lasts_a_fixed_time_from_the_sending():
    """Neither a slow reply nor a longer timeout of the leader extends it."""
    core = start_leader(has_lease_reads=True)
    core.set_election_ticks(50)
    tick(core, 7)
    confirm(core, 1, 2)
    assert read(core) == [ReadState(7, 4)]
    tick(core)
    assert read(core) == []


def test_transfer_ends_leases_for_the_term():
    """The `TimeoutNow` may arrive after the leader has given up on the transfer."""
    core = start_lease_holder()
    core.transfer_leader(2)
    for number in range(2, ELECTION_TICKS + 3):
        tick(core)
        confirm(core, number, 3)
    assert (core.is_leader, core.is_handing_over, read(core)) == (True, False, [])


def test_leader_without_a_vote_needs_a_majority_of_the_others():
    """It has no lease, and does not count itself."""
    core = start_lease_holder()
    core.propose_change(Demote(1))
    assert read(core) + confirm(core, 2, 2) == []
    assert confirm(core, 2, 3) == [ReadState(7, 4)]


@pytest.mark.parametrize("event", ["none", "restart", "newer term", "refused connection"])
def test_voter_protects_the_lease_for_an_election_timeout(event):
    """It grants neither a pre-vote nor a vote, whatever happens meanwhile."""
    core = start_follower(has_lease_reads=True)
    deliver(core, Heartbeat(2, 1, 2, 1, 1))
    if event == "restart":
        core = start_member(has_lease_reads=True)
    elif event == "newer term":
        deliver(core, VoteReply(3, 1, 3, False))
    elif event == "refused connection":
        core.ended(2)
    requests = PreVote(3, 1, 3, 3, 2), Vote(3, 1, 3, 3, 2, False)
    tick(core, ELECTION_TICKS - 1)
    assert not any(reply.is_granted for reply in deliver(core, *requests).sent)
    tick(core)
    assert [reply.is_granted for reply in deliver(core, *requests).sent] == [True, True]


def test_leader_helps_no_candidate():
    """It is part of the majority that gave it the lease."""
    output = deliver(start_lease_holder(), PreVote(3, 1, 3, 4, 3), Vote(3, 1, 4, 4, 3, False))
    assert output.sent == [PreVoteReply(1, 3, 3, 4, False)]


def test_paused_leader_loses_its_lease():
    """It passes the ticks that it missed before it serves a read."""
    core = start_lease_holder()
    tick(core, core.ticks_to_pass(1000))
    assert read(core) == []
