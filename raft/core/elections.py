"""Elections: time-outs, pre-votes and votes, and the protection of a leader that works.

A member that has heard from a leader within an election time-out votes for no other candidate,
unless the leader itself asked for the election. Thus a member that was cut off or removed cannot
depose the leader, and a leader that a majority followed lately knows that nobody else can lead.
"""

from __future__ import annotations

from proto.errors import InvariantViolationError
from raft.core.messages import PreVote, PreVoteReply, Vote, VoteReply
from raft.core.quorum import Outcome, vote_outcome
from raft.core.state import CoreState
from raft.core.values import NOBODY, RaftID, Role

# When a leader's program has ended, the others stand after a random number of ticks between these.
# The first is long enough for all of them to notice, since they refuse their help until then.
ENDED_TICKS_MIN, ENDED_TICKS_MAX = 2, 5


class Elections(CoreState):
    """The layer of elections; see the module."""

    def _tick_follower(self) -> None:
        self._elapsed += 1
        if self._elapsed >= self._deadline():
            # A member whose disk hangs could not store its own vote.
            if self._can_stand() and not self._is_store_overdue():
                self._start_election()
            else:
                self._draw_timeout()

    def _deadline(self) -> int:
        """Return after how many silent ticks this member stands.

        Only a known leader gets the extra time: a failed election is repeated at the usual pace.
        """
        return self._timeout + (self.timeout.extra if self.leader != NOBODY else 0)

    def ended(self, member: RaftID) -> None:
        """Note that a member's program is not running: its host refuses connections.

        If it was the leader, its followers need not wait for an election time-out. They promised
        to, so that a leader which works is not deposed, and lease reads rely on that: with them the
        promise stands, since a refusal may come from a firewall as well.
        """
        if member != self.leader or self.role is not Role.FOLLOWER or self.config.has_lease_reads:
            return
        self._promised_until = self.clock
        self._is_leader_ended = True
        spread = ENDED_TICKS_MAX - ENDED_TICKS_MIN + 1
        ticks = ENDED_TICKS_MIN + int(self._rng.random() * spread)
        self._elapsed = max(self._elapsed, self._deadline() - ticks)

    def _can_stand(self) -> bool:
        """Whether this member may become a candidate.

        A voter may. So may a member whose removal is in its log and not known to be committed: if
        no other member has that entry, no other member can win the election.
        """
        if self._is_voter:
            return True
        log = self.log
        return log.membership_index > log.commit and self.id in log.membership_before.voters

    def _is_store_overdue(self) -> bool:
        """Whether the caller has needed too long to store a Ready."""
        if not self._marks:
            return False
        ticks = self.config.store_ticks_max or self.timeout.ticks
        return self.clock - self._marks[0].clock >= ticks

    def _start_election(self) -> None:
        """Send pre-votes to find out whether an election could be won, without raising the term."""
        self.role = Role.PRE_CANDIDATE
        self.leader = NOBODY
        self._draw_timeout()
        self._votes = {self.id: True}
        last, last_term = self.log.last, self.log.last_term
        for voter in self._voters:
            if voter != self.id:
                self._messages.append(PreVote(self.id, voter, self.term, last, last_term))
        self._tally()

    def _stand(self, *, is_forced: bool) -> None:
        """Become a candidate in the next term; ask for votes once term and own vote are durable.

        By then the last entry, which the requests name, is durable too. Otherwise a candidate could
        lose part of its log in a crash, and still win with votes that it got for the longer log.
        """
        assert self._can_stand(), f"member {self.id} has no vote and stands in an election"
        self.role = Role.CANDIDATE
        self.leader = NOBODY
        self.term += 1
        self.vote = self.id
        self._votes = {}
        self._draw_timeout()
        last, last_term = self.log.last, self.log.last_term
        for voter in self._voters:
            if voter != self.id:
                self._promise(Vote(self.id, voter, self.term, last, last_term, is_forced))

    def _count_own_vote(self) -> None:
        """Count this member's own vote as soon as it is durable."""
        if self._durable_term == self.term and self.id not in self._votes:
            self._votes[self.id] = True
            self._tally()

    def _tally(self) -> None:
        outcome = vote_outcome(self._voters, self._votes)
        if outcome is Outcome.WON:
            if self.role is Role.PRE_CANDIDATE:
                self._stand(is_forced=False)
            else:
                self._become_leader()
        elif outcome is Outcome.LOST:
            self._become_follower(self.term, NOBODY)

    def _hear(self, leader: RaftID) -> None:
        """Follow a leader of this term that sent a message, and help no other candidate for now."""
        if self.leader != leader:
            self._recognise(leader)
        elif not self._is_leader_ended:
            self.timeout.observed(self._elapsed, self.clock)
        self._is_leader_ended = False
        self._elapsed = 0
        # This is never shorter than the fixed minimum, on which the leader's lease rests.
        self._promised_until = self.clock + self.timeout.ticks

    def _recognise(self, leader: RaftID) -> None:
        if self.leader != NOBODY or self.role is Role.LEADER:
            raise InvariantViolationError(
                f"members {self.leader} and {leader} both lead term {self.term}"
            )
        self._become_follower(self.term, leader)

    def _is_protected(self) -> bool:
        """Whether this member leads, or has heard from a leader within an election time-out."""
        return self.role is Role.LEADER or self.clock < self._promised_until

    def _may_help(self, message: PreVote | Vote) -> bool:
        """Whether this member may help a candidate although it may have heard from a leader lately.

        This is checked for every vote and pre-vote, in whatever term: since the leader was heard,
        any other message may have raised the term. An exception is a candidate that the leader
        itself told to start the election.
        """
        is_released = isinstance(message, Vote) and message.is_forced
        return is_released or not self._is_protected()

    def _is_up_to_date(self, message: PreVote | Vote) -> bool:
        """Whether the candidate has every entry that this member may have helped to commit."""
        return self.log.is_up_to_date(message.last_index, message.last_term)

    def _may_vote(self, candidate: RaftID) -> bool:
        """Whether this member has not voted in this term yet, or has voted for this candidate."""
        return self.vote == candidate or (self.vote == NOBODY and self.leader == NOBODY)

    def _on_pre_vote(self, message: PreVote) -> None:
        if message.sender == self.leader and message.term == self.term:
            # The leader has stepped down since it was heard, and no member leads a term twice. If
            # it was cut off, its last heartbeats may have come just now, before this message.
            self.leader = NOBODY
            self._promised_until = self.clock
        is_granted = (
            message.term >= self.term and self._may_help(message) and self._is_up_to_date(message)
        )
        self._messages.append(
            PreVoteReply(self.id, message.sender, self.term, message.term + 1, is_granted)
        )

    def _on_pre_vote_reply(self, message: PreVoteReply) -> None:
        if self.role is Role.PRE_CANDIDATE and message.asked == self.term + 1:
            self._votes[message.sender] = message.is_granted
            self._tally()

    def _on_vote(self, message: Vote) -> None:
        is_free = self._may_vote(message.sender) and self._may_help(message)
        if is_free and self._is_up_to_date(message):
            self.vote = message.sender
            self._draw_timeout()
            self._promise(VoteReply(self.id, message.sender, self.term, True))
        else:
            self._messages.append(VoteReply(self.id, message.sender, self.term, False))

    def _on_vote_reply(self, message: VoteReply) -> None:
        if self.role is Role.CANDIDATE:
            self._votes[message.sender] = message.is_granted
            self._tally()

    def _on_timeout_now(self) -> None:
        """Start an election without pre-votes, because the leader hands over to this member."""
        if self._can_stand() and self.role is not Role.LEADER:
            self._stand(is_forced=True)
