"""Events that arrive late, or in a role for which they are not meant."""

from raft.core import Accepted, Promote, Readdress, RemoveMember
from raft.core.messages import AppendReply, Heartbeat, HeartbeatReply, Install, PreVote, TimeoutNow
from tests.unit.raft_core.driver import (
    acknowledge,
    deliver,
    select,
    start_follower,
    start_leader,
    start_new_leader,
    tick,
)


def test_leader_starts_no_election():
    """It also ignores a broken connection to a stranger."""
    core = start_leader()
    core.campaign()
    core.unreachable(9)
    assert deliver(core, TimeoutNow(2, 1, 3)).sent == []
    assert core.is_leader


def test_leader_that_asks_for_pre_votes_gets_no_more_reads():
    """It has stepped down."""
    core = start_follower()
    core.step(Heartbeat(2, 1, 2, 1, 1))
    core.step(PreVote(2, 1, 2, 3, 2))
    core.check()
    assert not core.read_index(7)


def test_snapshot_in_transit_is_not_sent_again():
    """Neither a broken message stream nor a late acknowledgement ends its transfer."""
    core = start_new_leader()
    acknowledge(core, 4, 2)
    core.compact(4, 0)
    assert select(Install, deliver(core, AppendReply(3, 1, 3, 3, True, 1, 1)))
    core.unreachable(3)
    assert select(Install, acknowledge(core, 1, 3)) == []


def test_promotion_does_not_undo_a_confirmed_round():
    """So the next read starts its own round at once."""
    core = start_leader(learners=(4,))
    tick(core, 2)
    deliver(core, HeartbeatReply(2, 1, 3, 2))
    assert core.propose_change(Promote(4)).last == core.membership_index
    deliver(core, HeartbeatReply(3, 1, 3, 1))
    core.read_index(7)
    assert {message.round for message in select(Heartbeat, deliver(core))} == {3}


def test_address_changes_while_the_majority_is_silent():
    """The new address may be what brings it back."""
    core = start_leader(extra_ticks_max=90)
    core.timeout.observed(20, core.clock)
    tick(core, core.timeout.base)
    assert isinstance(core.propose_change(Readdress(2, "new")), Accepted)


def test_acknowledgement_commits_the_leaders_removal_during_a_transfer():
    """The successor is told once."""
    core = start_leader(voters=(1, 2))
    core.propose_change(RemoveMember(1))
    core.transfer_leader(2)
    assert select(TimeoutNow, acknowledge(core, 5, 2)) == [TimeoutNow(1, 2, 3)]
