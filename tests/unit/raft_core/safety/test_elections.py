"""Safety rules of terms, votes, pre-votes, forced elections and transfers."""

import pytest

from raft.core import (
    NOBODY,
    HardState,
    NotLeader,
    Refused,
    Role,
)
from raft.core.messages import (
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    TimeoutNow,
    Vote,
    VoteReply,
)
from tests.unit.raft_core.driver import (
    ELECTION_TICKS,
    acknowledge,
    build_append,
    deliver,
    select,
    start_candidate,
    start_follower,
    start_leader,
    tick,
)

ANY_ELECTION = pytest.mark.parametrize("is_forced", [False, True])
# The voter's log ends with entry 3 of term 2.
ANY_LOG = pytest.mark.parametrize(
    ("last_index", "last_term", "is_granted"),
    [
        (2, 1, False),
        (3, 1, False),
        (9, 1, False),
        (2, 2, False),
        (3, 2, True),
        (4, 2, True),
        (2, 3, True),
    ],
)


@ANY_ELECTION
@ANY_LOG
@pytest.mark.parametrize("own_term", [2, 4])
def test_vote_needs_an_up_to_date_log(own_term, last_index, last_term, is_granted, is_forced):
    """The last term decides, then the length; otherwise a leader could lack committed entries."""
    core = start_follower(stored=HardState(own_term, 0, 1))
    output = deliver(core, Vote(2, 1, 4, last_index, last_term, is_forced))
    assert output.sent == [VoteReply(1, 2, 4, is_granted)]


@ANY_LOG
def test_forced_vote_overrides_only_the_leaders_protection(last_index, last_term, is_granted):
    """A `TimeoutNow` may arrive after its sender has committed more entries."""
    core = start_follower()
    deliver(core, Heartbeat(3, 1, 3, 1, 1))
    output = deliver(core, Vote(2, 1, 4, last_index, last_term, True))
    assert output.sent == [VoteReply(1, 2, 4, is_granted)]


@ANY_ELECTION
def test_vote_compares_entries_that_are_still_being_stored(is_forced):
    """Their acknowledgement is already queued."""
    core = start_follower()
    core.step(build_append((3, 2), b"c", term=2))
    for _ in range(ELECTION_TICKS):
        core.tick()
    output = deliver(core, Vote(3, 1, 3, 3, 2, is_forced))
    assert select(VoteReply, output) == [VoteReply(1, 3, 3, False)]


@ANY_ELECTION
def test_member_votes_for_one_candidate_per_term(is_forced):
    """The same candidate may ask again, and a new term frees the vote."""
    core = start_follower()
    for candidate, term, is_granted in [(2, 3, True), (3, 3, False), (2, 3, True), (3, 4, True)]:
        output = deliver(core, Vote(candidate, 1, term, 3, 2, is_forced))
        assert output.sent == [VoteReply(1, candidate, term, is_granted)]


def test_candidate_that_lost_does_not_vote_again():
    """It has voted for itself."""
    core = start_candidate()
    deliver(core, VoteReply(2, 1, 3, False), VoteReply(3, 1, 3, False))
    assert core.role is Role.FOLLOWER
    assert deliver(core, Vote(2, 1, 3, 3, 2, False)).sent == [VoteReply(1, 2, 3, False)]


def test_no_vote_in_a_term_whose_leader_is_known():
    """That election is over, even if this member took no part."""
    core = start_follower()
    deliver(core, Heartbeat(3, 1, 3, 1, 1))
    assert deliver(core, Vote(2, 1, 3, 3, 2, True)).sent == [VoteReply(1, 2, 3, False)]


@ANY_ELECTION
def test_no_vote_for_an_older_term(is_forced):
    """The member has forgotten how it voted then."""
    core = start_follower(stored=HardState(4, 0, 1))
    assert deliver(core, Vote(2, 1, 3, 3, 2, is_forced)).sent == [VoteReply(1, 2, 4, False)]


def test_election_needs_a_majority_of_distinct_voters():
    """Half is too few; duplicates, refusals, learners and strangers add nothing."""
    core = start_candidate(voters=(1, 2, 3, 4), learners=(5,))
    deliver(core, *(VoteReply(n, 1, 3, True) for n in (2, 2, 5, 9)), VoteReply(3, 1, 3, False))
    assert core.role is Role.CANDIDATE
    deliver(core, VoteReply(4, 1, 3, True))
    assert core.is_leader


def test_votes_of_an_earlier_election_do_not_count():
    """Neither those that were counted then, nor those that arrive late."""
    core = start_candidate(voters=(1, 2, 3, 4, 5))
    deliver(core, VoteReply(2, 1, 3, True), TimeoutNow(5, 1, 3))
    deliver(core, VoteReply(3, 1, 3, True), VoteReply(4, 1, 4, True))
    assert (core.role, core.term) == (Role.CANDIDATE, 4)


@pytest.mark.parametrize(
    "message", [AppendReply(2, 1, 4, 0, True), HeartbeatReply(2, 1, 4, 1), Heartbeat(2, 1, 4, 1, 1)]
)
def test_leader_steps_down_for_a_newer_term(message):
    """It accepts no more proposals."""
    core = start_leader()
    deliver(core, message)
    assert (core.role, core.term) == (Role.FOLLOWER, 4)
    assert isinstance(core.propose([b"c"]), NotLeader)


def test_leader_steps_down_without_a_majority():
    """A learner's replies do not keep it in office."""
    core = start_leader(voters=(1, 2), learners=(3,))
    for _ in range(ELECTION_TICKS):
        acknowledge(core, 4, 3)
        tick(core)
    assert not core.is_leader


@ANY_LOG
def test_pre_vote_needs_an_up_to_date_log(last_index, last_term, is_granted):
    """A member that cannot win must not raise the term."""
    output = deliver(start_follower(), PreVote(2, 1, 3, last_index, last_term))
    assert [reply.is_granted for reply in output.sent] == [is_granted]


def test_pre_vote_changes_no_term_or_vote():
    """This holds for both sides."""
    core = start_follower()
    core.campaign()
    deliver(core, PreVote(2, 1, 7, 3, 2))
    assert (core.term, core.vote) == (2, NOBODY)


@pytest.mark.parametrize("asked", [3, 4])
def test_pre_vote_is_not_counted_as_a_vote(asked):
    """A member grants any number of pre-votes."""
    core = start_candidate()
    deliver(core, PreVoteReply(2, 1, 3, asked, True))
    assert core.role is Role.CANDIDATE


@pytest.mark.parametrize("reply", [PreVoteReply(2, 1, 1, 2, True), VoteReply(2, 1, 2, True)])
def test_pre_candidate_ignores_replies_to_earlier_requests(reply):
    """Their sender may have a leader by now."""
    core = start_follower()
    core.campaign()
    deliver(core, reply)
    assert core.role is Role.PRE_CANDIDATE


@ANY_ELECTION
def test_only_a_transfer_forces_an_election(is_forced):
    """Either kind takes a new term, names the real last entry, and waits for votes."""
    core = start_follower()
    core.campaign()
    output = deliver(core, TimeoutNow(2, 1, 2) if is_forced else PreVoteReply(2, 1, 2, 3, True))
    assert select(Vote, output) == [Vote(1, n, 3, 3, 2, is_forced) for n in (2, 3)]
    assert core.role is Role.CANDIDATE


def test_transfer_of_an_older_term_is_ignored():
    """It would break the lease of the present leader."""
    assert deliver(start_follower(), TimeoutNow(2, 1, 1)).sent == []


def test_transfer_waits_until_the_successor_has_all_entries():
    """The log does not grow meanwhile."""
    core = start_leader()
    core.propose([b"c", b"d"])
    core.transfer_leader(2)
    assert isinstance(core.propose([b"e"]), Refused)
    assert select(TimeoutNow, acknowledge(core, 5, 2)) == []
    assert select(TimeoutNow, acknowledge(core, 6, 2)) == [TimeoutNow(1, 2, 3)]


def test_leadership_is_not_transferred_to_a_learner():
    """It could not take over."""
    assert isinstance(start_leader(learners=(4,)).transfer_leader(4), Refused)
