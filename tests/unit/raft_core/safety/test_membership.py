"""Safety rules of membership changes."""

import pytest

from raft.core import (
    Accepted,
    AddLearner,
    Demote,
    HardState,
    Member,
    Promote,
    Refused,
    RemoveMember,
    Role,
    decode_membership,
    force_new_cluster,
)
from raft.core.messages import (
    TimeoutNow,
    Vote,
    VoteReply,
)
from tests.unit.raft_core.driver import (
    ELECTION_TICKS,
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


def test_one_change_at_a_time():
    """Majorities that are two changes apart may share no member."""
    core = start_leader(learners=(4, 5))
    core.propose_change(Promote(4))
    assert isinstance(core.propose_change(Promote(5)), Refused)
    acknowledge(core, 5, 2, 3)
    assert isinstance(core.propose_change(Promote(5)), Accepted)


def test_change_waits_for_a_commit_in_the_leaders_term():
    """An earlier leader's change may still be pending on another member."""
    core = start_new_leader(stored=HardState(2, 0, 3))
    assert isinstance(core.propose_change(RemoveMember(3)), Refused)
    acknowledge(core, 4, 2)
    assert isinstance(core.propose_change(RemoveMember(3)), Accepted)


@pytest.mark.parametrize(
    "change", [Promote(4), Demote(2), RemoveMember(2), Demote(1), RemoveMember(1)]
)
def test_change_is_committed_by_the_new_majority(change):
    """Members 1 and 2 are a majority only of the former voters."""
    core = start_leader(learners=(4,))
    core.propose_change(change)
    acknowledge(core, 5, 2)
    assert core.log.commit == 4
    acknowledge(core, 5, 3)
    assert core.log.commit == 5


def test_follower_uses_a_change_while_it_is_in_the_log():
    """It applies before the commit, and is undone if its entry is replaced."""
    core = start_follower()
    deliver(core, build_append((3, 2), build_membership((1, 2))))
    assert core.membership.voters == (1, 2)
    deliver(core, build_append((3, 2), b"c", term=4))
    assert core.membership.voters == (1, 2, 3)


def test_new_member_has_no_vote():
    """It gets one after it has caught up."""
    core = start_leader()
    core.propose_change(AddLearner(4))
    acknowledge(core, 5, 2)
    core.propose_change(Promote(4))
    assert core.membership.voters == (1, 2, 3)


def test_learner_starts_no_election():
    """Not on request, after a timeout, or while another member's change is pending."""
    core = start_follower(voters=(2, 3), learners=(1,))
    deliver(core, build_append((3, 2), build_membership((2, 3), (1, 4))))
    core.campaign()
    core.step(TimeoutNow(2, 1, 3))
    assert tick(core, 2 * ELECTION_TICKS).sent == []


@pytest.mark.parametrize(("commit", "role"), [(3, Role.CANDIDATE), (4, Role.FOLLOWER)])
def test_removed_voter_campaigns_only_until_its_removal_commits(commit, role):
    """Its own vote does not count."""
    core = start_follower()
    deliver(core, build_append((3, 2), build_membership((2, 3), removed=(1,)), commit=commit))
    deliver(core, TimeoutNow(2, 1, 3), VoteReply(2, 1, 4, True))
    assert core.role is role


def test_leader_steps_down_when_its_removal_commits():
    """It hands over to a voter, although a learner has as many entries."""
    core = start_leader(voters=(1, 3), learners=(2,))
    core.propose_change(RemoveMember(1))
    assert select(TimeoutNow, acknowledge(core, 5, 2, 3)) == [TimeoutNow(1, 3, 3)]
    assert not core.is_leader


def test_removed_id_is_neither_heard_nor_reused():
    """Two members with one ID could vote twice."""
    core = start_leader()
    core.propose_change(RemoveMember(3))
    acknowledge(core, 5, 2)
    deliver(core, Vote(3, 1, 9, 9, 8, True))
    assert isinstance(core.propose_change(AddLearner(3)), Refused)


def test_change_must_leave_a_reachable_majority():
    """Member 3 is silent, so member 2 is needed."""
    core = start_leader()
    for _ in range(ELECTION_TICKS):
        acknowledge(core, 4, 2)
        tick(core)
    assert isinstance(core.propose_change(RemoveMember(2)), Refused)
    assert isinstance(core.propose_change(RemoveMember(3)), Accepted)


def test_forced_cluster_takes_a_new_term_and_removes_the_others():
    """The former group may have another entry at the same index."""
    stored, entries = force_new_cluster(HardState(2, 0, 1), 3, build_membership(), Member(7, True))
    assert (stored.term, entries.terms) == (3, ((4, 3),))
    assert decode_membership(entries.data[0]) == build_membership((7,), removed=(1, 2, 3))
