"""Changes of the membership and transfers of leadership, which only the leader can begin."""

from __future__ import annotations

from raft.core.membership import (
    Change,
    Promote,
    changed,
    encode_membership,
    moves_voters,
    quorum_refusal,
)
from raft.core.replication import Replication
from raft.core.values import (
    NOBODY,
    Accepted,
    InFavour,
    NotLeader,
    RaftID,
    RefusalCode,
    Refused,
    Role,
)


class Changing(Replication):
    """The layer of changes; see the module."""

    def propose_change(self, change: Change) -> Accepted | NotLeader | Refused:
        """Propose a change of the membership; it is in force at once, and final once committed."""
        if self.role is not Role.LEADER:
            return NotLeader(self.leader)
        after = changed(self._membership, change)
        if isinstance(after, Refused):
            return after
        refusal = (
            self._transfer_refusal()
            or self._own_term_refusal()
            or self._pending_refusal()
            or self._lag_refusal(change)
        )
        if refusal is None and moves_voters(self._membership, after):
            refusal = quorum_refusal(after, self._reachable())
        if refusal is not None:
            return refusal
        self.log.append_change(self.term, encode_membership(after), after)
        self._membership_changed()
        return Accepted(self.log.last, self.log.last, self.term)

    def transfer_leader(self, to: RaftID) -> InFavour | NotLeader | Refused:
        """Hand leadership over to a voter, which starts an election as soon as it has all entries.

        Until then proposals are refused. If the voter does not lead after `election_ticks`, this
        member goes on to lead.
        """
        if self.role is not Role.LEADER:
            return NotLeader(self.leader)
        if to == self.id:
            return Refused(RefusalCode.INVALID, f"member {to} is already the leader")
        progress = self._peers.get(to)
        if progress is None or not progress.is_voter:
            return Refused(RefusalCode.INVALID, f"member {to} is not a voter")
        if to not in self._reachable():
            return Refused(RefusalCode.NOT_READY, f"member {to} has not responded recently")
        if self._transferee != NOBODY:
            return self._handing_over()
        self._transferee = to
        self._transfer_clock = self.clock
        self._hand_over_if_ready()
        return InFavour()

    def _transfer_refusal(self) -> Refused | None:
        return None if self._transferee == NOBODY else self._handing_over()

    def _handing_over(self) -> Refused:
        return Refused(
            RefusalCode.HANDING_OVER, f"leadership is being handed over to {self._transferee}"
        )

    def _own_term_refusal(self) -> Refused | None:
        """Refuse while nothing of this term is committed: an earlier change may be unknown."""
        if self.log.commit >= self._term_start:
            return None
        return Refused(
            RefusalCode.NOT_READY,
            f"the leader has committed nothing in term {self.term} yet; try again",
        )

    def _pending_refusal(self) -> Refused | None:
        """Refuse while another change is not committed.

        The majorities before the first and after the second change might share no member.
        """
        index = self.log.membership_index
        if index <= self.log.commit:
            return None
        return Refused(
            RefusalCode.CHANGE_PENDING,
            f"the change of entry {index} is not committed yet; try again",
        )

    def _lag_refusal(self, change: Change) -> Refused | None:
        """Refuse to make a voter of a learner that lacks many entries: it would delay commits."""
        if not isinstance(change, Promote):
            return None
        if change.member_id not in self._reachable():
            return Refused(
                RefusalCode.LAGGING, f"member {change.member_id} has not responded recently"
            )
        progress = self._peers.get(change.member_id)
        # A leader without a vote has a change pending, so it is refused before this method.
        assert progress is not None, f"learner {self.id} leads and promotes itself"
        lag = self.log.last - progress.match
        allowed = self.config.promotion_lag_entries_max
        if progress.match > 0 and lag <= allowed:
            return None
        return Refused(
            RefusalCode.LAGGING,
            f"member {change.member_id} is {lag} entries behind, at most {allowed} are allowed",
        )

    def _reachable(self) -> list[RaftID]:
        """Return the members that answered within an election time-out, and this one."""
        horizon = self.clock - self.timeout.base
        peers = self._peers.items()
        return [self.id, *(peer for peer, progress in peers if progress.heard > horizon)]
