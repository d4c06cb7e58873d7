"""The state of a core, and the methods that all its layers use.

The state machine is written in layers. Each is a class that inherits from the one before: this one,
`elections`, `reading`, `replication`, `changing`, and `node`, which has the public interface.
Methods whose name starts with one underscore are the interface between the layers. The simulator
overrides them to plant its bugs.
"""

from __future__ import annotations

import random
from collections import deque
from typing import ClassVar

import msgspec

from proto.errors import InvariantViolationError
from raft.core.config import CoreConfig
from raft.core.log import Log
from raft.core.messages import Message, TimeoutNow
from raft.core.progress import PeerProgress
from raft.core.timeouts import ElectionTimeout
from raft.core.values import (
    LIFE_BITS,
    NO_OP,
    NOBODY,
    Entries,
    HardState,
    RaftID,
    ReadState,
    Role,
    Snapshot,
)

_BOOTSTRAP_TERM = 1


class Asked(msgspec.Struct, frozen=True, gc=False):
    """A read that waits for its index.

    Attributes:
        context: the number that the reader gave to the read.
        origin: the member that reads; `NOBODY` for this member.
        life: the random number that this member drew at its start.
    """

    context: int
    origin: RaftID
    life: int


class Mark:
    """A Ready that the caller has not reported as durable yet."""

    __slots__ = ("clock", "last", "number", "term")

    def __init__(self, number: int, last: int, term: int, clock: int) -> None:
        """Keep what is durable once the Ready is stored, and when it was handed out.

        Args:
            number: the Ready's number.
            last: the last entry of the log.
            term: the term, in which the vote is durable as well.
            clock: the present tick.
        """
        self.number = number
        self.last = last
        self.term = term
        self.clock = clock


class CoreState:
    """The state of one member; see the module.

    Attributes:
        config: the settings.
        id: the member's number.
        log: the entries, and how far they are stored, committed and applied.
        term: the newest term that the member has seen.
        vote: the member for which it voted in that term, or `NOBODY`.
        role: the member's present role.
        leader: the leader of that term, or `NOBODY` if none is known.
        clock: the number of ticks since the start.
        timeout: the present election time-out.
        snapshot: the newest durable snapshot, which is sent to peers that lack dropped entries.
    """

    _log_class: ClassVar[type[Log]] = Log

    def __init__(
        self,
        config: CoreConfig,
        rng: random.Random,
        *,
        hard_state: HardState,
        snapshot: Snapshot,
        entries: Entries | None,
    ) -> None:
        """Start as a follower with the stored state."""
        self.config = config
        self.id = config.id
        self._rng = rng
        self.log = self._log_class(snapshot, entries, hard_state.commit)
        self.snapshot = snapshot
        self.term = hard_state.term
        self.vote = hard_state.vote
        self.role = Role.FOLLOWER
        self.leader = NOBODY
        self.clock = 0
        self.timeout = ElectionTimeout(config)
        if self.log.last_term > self.term:
            raise InvariantViolationError(
                f"the stored log has term {self.log.last_term}, the hard state {self.term}"
            )
        # What is handed out with the next Ready, and what was handed out before.
        self._number = 0
        self._marks: deque[Mark] = deque()
        self._emitted_term = self._durable_term = self.term
        self._emitted_vote = self.vote
        self._messages: list[Message] = []
        self._after: list[Message] = []
        self._reads_done: list[ReadState] = []
        self._reads_failed: list[int] = []
        self._install: Snapshot | None = None
        # Elections. Whoever hears from a leader helps no other candidate for an election time-out.
        # A restart forgets when that was, so a restarted member behaves as if it was just before.
        self._votes: dict[RaftID, bool]
        # Whether `ended` has advanced the election timer, which then measures no silence.
        self._is_leader_ended = False
        self._promised_until = config.election_ticks if self.term > _BOOTSTRAP_TERM else 0
        self._draw_timeout()
        # Leadership. `_round` is the newest round of heartbeats, of whatever term.
        self._round = 0
        self._term_start: int
        self._transfer_clock: int
        self._peers: dict[RaftID, PeerProgress]
        self._voting_peers: list[PeerProgress]
        self._round_clocks: deque[tuple[int, int]]
        self._reads_waiting: deque[tuple[int, int, Asked]]
        self._reads_early: list[Asked]
        self._begin_without_peers()
        # Membership. The last change may not be committed yet.
        self._membership_changed()
        self._removed = frozenset(self.log.membership_before.removed)
        self._removed_index = -1
        self._commit_moved()
        # The caller may number its reads in the same way after each start. This number tells an
        # answer to a read of this run from a late answer to a read before the restart.
        self._life = rng.getrandbits(LIFE_BITS)

    @property
    def is_leader(self) -> bool:
        """Whether this member leads, as far as it knows."""
        return self.role is Role.LEADER

    def _draw_timeout(self) -> None:
        ticks = self.timeout.base
        self._elapsed = 0
        self._timeout = ticks + int(self._rng.random() * ticks)

    def _membership_changed(self) -> None:
        """Adopt the newest membership in the log."""
        self._membership = membership = self.log.membership
        self._voters = membership.voters
        self._is_voter = self.id in self._voters
        if self.role is Role.LEADER:
            self._track_peers()

    def _track_peers(self) -> None:
        """Keep a `PeerProgress` for each member but this one, and drop those of removed members."""
        config = self.config
        peers: dict[RaftID, PeerProgress] = {}
        for member in self._membership.members:
            if member.id == self.id:
                continue
            progress = self._peers.get(member.id) or PeerProgress(
                self.log.last + 1,
                self.clock,
                config.under_way_messages_max,
                config.under_way_bytes_max,
            )
            progress.is_voter = member.is_voter
            peers[member.id] = progress
        self._peers = peers
        self._voting_peers = [progress for progress in peers.values() if progress.is_voter]
        self._is_dirty = True

    def _become_follower(self, term: int, leader: RaftID) -> None:
        """Become a follower in this or a newer term; a leader ends all that it had begun."""
        assert term >= self.term, f"term {term} after term {self.term}"
        if term > self.term:
            self.term = term
            self.vote = NOBODY
        asked = [read for _, _, read in self._reads_waiting] + self._reads_early
        self._reads_failed += [read.context for read in asked if read.origin == NOBODY]
        self._begin_without_peers()
        self.role = Role.FOLLOWER
        self.leader = leader
        self._draw_timeout()

    def _begin_without_peers(self) -> None:
        """Set all that only a leader needs to what it is before a member leads."""
        self._peers = {}
        # Of each peer, the number that it drew at its start and when it last answered a heartbeat.
        self._answered: dict[RaftID, tuple[int, int]] = {}
        self._voting_peers = []
        self._is_dirty = False
        self._heartbeat_elapsed = 0
        # Rounds of heartbeats: the newest that a majority answered, and when later ones were sent.
        self._confirmed = self._round
        self._round_clocks = deque()
        self._lease_until = 0
        self._transferee = NOBODY
        self._has_handed_over = False
        self._reads_waiting = deque()
        self._reads_early = []

    def _become_leader(self) -> None:
        """Lead the present term, and append the empty entry with which each term begins.

        Entries of older terms are committed only together with this entry.
        """
        assert self.role is Role.CANDIDATE, f"a {self.role.value} cannot lead term {self.term}"
        self.role = Role.LEADER
        self.leader = self.id
        self._track_peers()
        self.log.append(self.term, [NO_OP])
        self._term_start = self.log.last

    def _commit_to_store(self, entries: Entries | None) -> int:
        """Return the commit index that may be stored in the hard state before these entries.

        It must not cover them: after a crash in between, other entries may still be stored at the
        same indexes, and would count as committed.
        """
        commit = self.log.commit
        return commit if entries is None else min(commit, entries.first - 1)

    def _promise(self, message: Message) -> None:
        """Send a message once everything so far is durable, because the message says that it is."""
        self._after.append(message)

    def _commit_moved(self) -> None:
        """Act on a committed change of the membership, after the commit index has moved."""
        log = self.log
        if self._removed_index < log.membership_index <= log.commit:
            self._removed_index = log.membership_index
            self._removed = frozenset(log.membership.removed)
            if self.role is Role.LEADER and not self._is_voter:
                # This member has committed its own removal or demotion.
                self._give_way()

    def _give_way(self) -> None:
        """Stop leading, and tell the voter with the longest log to start an election at once."""
        horizon = self.clock - self.timeout.base
        matches = {
            peer_id: progress.match
            for peer_id, progress in self._peers.items()
            if progress.is_voter and progress.heard > horizon
        }
        if matches:
            best = max(matches, key=matches.__getitem__)
            self._messages.append(TimeoutNow(self.id, best, self.term))
        self._become_follower(self.term, NOBODY)

    def _cap_marks(self, index: int) -> None:
        """Note that the entries from `index` on were cut while they were being stored.

        The end of that storing must not make the entries that replace them count as durable.
        """
        for mark in self._marks:
            mark.last = min(mark.last, index - 1)
