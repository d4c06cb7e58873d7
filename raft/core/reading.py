"""Linearizable reads, confirmed by a majority or by a lease, and the heartbeats that both need.

Heartbeats are sent in numbered rounds. When a majority has answered a round, no other member led
before that round began. All reads that waited for the round may then be served with the commit
index that was noted for them. For `lease_ticks` after the round was *sent*, no voter of that
majority helps another candidate: during this lease reads need no round. A leader that has handed
over has no lease for the rest of its term, because voters obey its `TimeoutNow` whenever it
arrives.
"""

from __future__ import annotations

from raft.core.elections import Elections
from raft.core.messages import Heartbeat, HeartbeatReply, ReadReply, ReadRequest
from raft.core.quorum import reached_by_majority
from raft.core.state import Asked
from raft.core.values import NOBODY, ReadState


class LinearizableReads(Elections):
    """The layer of reads; see the module."""

    def _has_lease(self) -> bool:
        """Whether no other member can lead at present, so that reads need no round of heartbeats.

        A leader that has lost its own vote has no lease: if only one voter is left, that voter can
        lead as soon as it restarts, because it needs nobody's vote.
        """
        if not self._is_voter:
            return False
        if not self._voting_peers:
            return True
        return (
            self.config.has_lease_reads
            and self.clock < self._lease_until
            and not self._has_handed_over
        )

    def _read(self, read: Asked) -> None:
        """As the leader, answer a read of this member or of a follower, or let it wait."""
        if len(self._reads_waiting) + len(self._reads_early) >= self.config.reads_waiting_max:
            # A follower gets no answer, and asks again.
            if read.origin == NOBODY:
                self._reads_failed.append(read.context)
        elif self.log.commit < self._term_start:
            # Before the term's first commit a leader may not know all that was committed earlier.
            self._reads_early.append(read)
        elif self._has_lease():
            self._release(read, self.log.commit)
        else:
            self._reads_waiting.append((self._round + 1, self.log.commit, read))
            self._is_dirty = True

    def _release(self, read: Asked, index: int) -> None:
        if read.origin == NOBODY:
            self._reads_done.append(ReadState(read.context, index))
        else:
            self._messages.append(
                ReadReply(self.id, read.origin, self.term, read.context, index, read.life)
            )

    def _answer_early_reads(self) -> None:
        """Answer the reads that waited for the first commit of the term."""
        early, self._reads_early = self._reads_early, []
        for read in early:
            self._read(read)

    def _start_round_for_reads(self) -> None:
        """Begin a round for waiting reads; while a round is unanswered they wait for the next."""
        if self._reads_waiting and self._confirmed >= self._round:
            self._send_heartbeats()

    def _send_heartbeats(self) -> None:
        self._round += 1
        self._round_clocks.append((self._round, self.clock))
        commit = self.log.commit
        heartbeats = []
        for peer_id, progress in self._peers.items():
            known = min(progress.match, commit)
            progress.commit_sent = max(progress.commit_sent, known)
            heartbeats.append(
                Heartbeat(self.id, peer_id, self.term, known, self._round, self.timeout.delay)
            )
        # Heartbeats are sent first, so that no large message delays them.
        self._messages[:0] = heartbeats
        self._heartbeat_elapsed = 0

    def _on_heartbeat(self, message: Heartbeat) -> None:
        self.timeout.told(message.delay, self.clock)
        self._hear(message.sender)
        self.log.commit_to(message.commit)
        self._commit_moved()
        if message.round:
            life = self._life if self.config.extra_ticks_max else 0
            delay = self.timeout.own_delay
            self._answer_round(
                HeartbeatReply(self.id, message.sender, self.term, message.round, delay, life)
            )

    def _answer_round(self, reply: HeartbeatReply) -> None:
        """Answer a heartbeat: at once if the term is durable, else as soon as it is.

        The answer may give the leader a lease, so this member must help no other candidate for a
        while, even if it is restarted. It does so only if the leader's term was stored.
        """
        if self._durable_term == self.term:
            self._messages.append(reply)
        else:
            self._promise(reply)

    def _confirm_rounds(self) -> None:
        """Find the newest round that a majority answered; extend the lease and answer reads."""
        rounds = [progress.round for progress in self._voting_peers]
        if self._is_voter:
            rounds.append(self._round)
        confirmed = reached_by_majority(rounds)
        if confirmed <= self._confirmed:
            return
        self._confirmed = confirmed
        clocks = self._round_clocks
        while clocks and clocks[0][0] <= confirmed:
            self._lease_until = clocks.popleft()[1] + self.config.lease_ticks
        waiting = self._reads_waiting
        while waiting and waiting[0][0] <= confirmed:
            _, index, read = waiting.popleft()
            self._release(read, index)
        if waiting:
            self._is_dirty = True

    def _on_read_request(self, message: ReadRequest) -> None:
        # Only a leader has peers. Any other member stays silent, and the sender asks again.
        if message.sender in self._peers:
            self._read(Asked(message.context, message.sender, message.life))

    def _on_read_reply(self, message: ReadReply) -> None:
        if message.life == self._life:
            self._reads_done.append(ReadState(message.context, message.index))
