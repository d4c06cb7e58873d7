"""When a leader refuses to change the members, or to hand over."""

import pytest

from raft.core import Accepted, AddLearner, Demote, Promote, RaftID, Readdress, RefusalCode, Refused
from raft.core.messages import AppendReply, HeartbeatReply, PreVoteReply, VoteReply

ONE, TWO, THREE, NINE = RaftID(1), RaftID(2), RaftID(3), RaftID(9)


def test_nothing_changes_while_leadership_is_handed_over(group):
    """Neither the members nor the successor."""
    cores = group(3)
    leader = cores.elect(1)
    cores.tick()
    cores.cut = {(1, 3)}
    leader.propose([b"x"])
    leader.transfer_leader(THREE)
    expected = Refused(RefusalCode.HANDING_OVER, "leadership is being handed over to 3")
    assert leader.transfer_leader(TWO) == expected
    assert leader.propose_change(Readdress(TWO, "b:1")) == expected


def test_a_new_leader_commits_an_entry_of_its_own_before_it_changes_members(group):
    """It may lack a change of its predecessor's, and both would share no majority."""
    cores = group(3)
    leader = cores.cores[1]
    leader.campaign()
    leader.step(PreVoteReply(TWO, ONE, 1, 2, True))
    cores.work(1)
    leader.step(VoteReply(TWO, ONE, 2, True))
    cores.work(1)
    assert leader.is_leader
    refusal = leader.propose_change(Demote(THREE))
    assert isinstance(refusal, Refused)
    assert refusal.code is RefusalCode.NOT_READY
    assert "has committed nothing in term 2" in refusal.reason
    leader.step(AppendReply(TWO, ONE, 2, leader.log.last))
    assert isinstance(leader.propose_change(Demote(THREE)), Accepted)


def test_a_learner_that_is_silent_does_not_become_a_voter(group):
    """However much it had: every commit that needs it would wait."""
    cores = group(3)
    leader = cores.elect(1)
    leader.propose_change(Demote(THREE))
    cores.tick(2)
    for _ in range(leader.config.election_ticks):
        leader.tick()
        leader.step(HeartbeatReply(TWO, ONE, leader.term, leader._round))
    assert leader.propose_change(Promote(THREE)) == Refused(
        RefusalCode.LAGGING, "member 3 has not responded recently"
    )


@pytest.mark.parametrize("answered", [0, 1])
def test_a_learner_that_has_nothing_does_not_become_a_voter(group, answered):
    """However short the log is: it may not even be there."""
    cores = group(3)
    leader = cores.elect(1)
    leader.propose_change(AddLearner(NINE))
    cores.settle()
    if answered:
        leader.step(AppendReply(NINE, ONE, leader.term, answered))
    answer = leader.propose_change(Promote(NINE))
    if answered:
        assert isinstance(answer, Accepted)
    else:
        reason = "member 9 is 3 entries behind, at most 500 are allowed"
        assert answer == Refused(RefusalCode.LAGGING, reason)
