"""Replication: entries and snapshots for the followers, their answers, and the commit index."""

from __future__ import annotations

from raft.core.messages import Append, AppendReply, Heartbeat, HeartbeatReply, Install, TimeoutNow
from raft.core.progress import PeerProgress, Stance
from raft.core.quorum import reached_by_majority
from raft.core.reading import LinearizableReads
from raft.core.values import NOBODY, Entries, RaftID, Role, Snapshot


class Replication(LinearizableReads):
    """The layer of replication; see the module."""

    # The leader's side.

    def _tick_leader(self) -> None:
        if not self._has_majority():
            # A member whose process was paused passes many ticks at once. The heartbeats of the
            # first ones are not sent yet, and would only hold off the election that is needed now.
            self._messages = [each for each in self._messages if not isinstance(each, Heartbeat)]
            self._become_follower(self.term, NOBODY)
            return
        if self._is_store_overdue():
            self._give_way()
            return
        ticks = self.config.election_ticks
        if self._transferee != NOBODY and self.clock - self._transfer_clock >= ticks:
            self._transferee = NOBODY
        self._heartbeat_elapsed += 1
        if self._heartbeat_elapsed >= self.config.heartbeat_ticks:
            self._send_heartbeats()
            # A leader that is the only voter confirms its rounds itself.
            self._confirm_rounds()

    def _has_majority(self) -> bool:
        """Whether a majority of voters answered within an election time-out."""
        heard = [progress.heard for progress in self._voting_peers]
        if self._is_voter:
            heard.append(self.clock)
        return reached_by_majority(heard) > self.clock - self.timeout.ticks

    def _may_commit(self, index: int) -> bool:
        """Whether an entry is committed as soon as a majority has it: only if it is of this term.

        An entry of an older term can still be overwritten, even if a majority has it: a member with
        an entry of a newer term at the same index may be elected. It is committed together with the
        first entry of this term.
        """
        return index >= self._term_start

    def _advance_commit(self) -> None:
        log = self.log
        reached = [progress.match for progress in self._voting_peers]
        if self._is_voter:
            reached.append(log.durable)
        index = reached_by_majority(reached)
        if index <= log.commit or not self._may_commit(index):
            return
        log.commit_to(index)
        self._is_dirty = True
        self._answer_early_reads()
        self._commit_moved()

    def _broadcast(self) -> None:
        """Send every peer the commit index and those of its missing entries that it may get now."""
        self._is_dirty = False
        self._start_round_for_reads()
        for peer_id, progress in self._peers.items():
            self._replicate_to(peer_id, progress)

    def _replicate_to(self, peer_id: RaftID, progress: PeerProgress) -> None:
        log = self.log
        config = self.config
        if self._is_silent(progress):
            return
        while progress.next <= log.last and not progress.is_paused:
            first = progress.next
            previous_term = log.term(first - 1)
            if previous_term < 0:
                self._offer_snapshot(peer_id, progress)
                return
            bytes_max = config.entries_bytes_max
            if progress.stance is not Stance.REPLICATE:
                bytes_max = min(bytes_max, config.probe_bytes_max)
            last = log.limit(first, bytes_max, config.entries_max)
            if progress.stance is not Stance.REPLICATE and log.size(first, last) > bytes_max:
                # The first entry alone exceeds the limit: ask whether the logs agree before it.
                self._ask(peer_id, progress)
                progress.wait()
                return
            progress.commit_sent = min(log.commit, last)
            self._messages.append(
                Append(
                    self.id,
                    peer_id,
                    self.term,
                    first - 1,
                    previous_term,
                    log.commit,
                    log.entries(first, last),
                )
            )
            progress.sent(last, log.size(first, last))
        known = min(log.commit, progress.match)
        if known > progress.commit_sent:
            progress.commit_sent = known
            self._messages.append(Heartbeat(self.id, peer_id, self.term, known, 0))

    def _offer_snapshot(self, peer_id: RaftID, progress: PeerProgress) -> None:
        """Send a peer the snapshot, because the entries that it needs were dropped."""
        progress.to_snapshot(self.snapshot.index)
        self._messages.append(Install(self.id, peer_id, self.term, self.snapshot))

    def _is_silent(self, progress: PeerProgress) -> bool:
        """Whether a peer does not answer at present, so that it gets nothing but heartbeats."""
        return progress.is_lost or self.clock - progress.heard >= self.timeout.base

    def _ask(self, peer_id: RaftID, progress: PeerProgress) -> None:
        """Ask a peer, by an append without entries, whether it has all entries that were sent."""
        index = progress.next - 1
        term = self.log.term(index)
        if term < 0:
            # The entries that the peer may lack were dropped in the meantime.
            progress.to_probe()
            return
        progress.asked()
        nothing = Entries(progress.next, [], ())
        self._messages.append(
            Append(self.id, peer_id, self.term, index, term, self.log.commit, nothing)
        )

    def needed_from(self, index: int) -> int:
        """Return the first entry up to `index` that a peer which is catching up will need soon.

        The result is `index + 1` if there is no such peer. Peers do not count if they do not
        answer, have made no progress for long, or need a snapshot anyway.
        """
        horizon = self.clock - self.config.catch_up_ticks_max
        reached = [
            progress.reached
            for progress in self._peers.values()
            if progress.moved > horizon
            and progress.reached >= self.log.start
            and not self._is_silent(progress)
        ]
        return min([index, *reached]) + 1

    def _on_append_reply(self, message: AppendReply) -> None:
        progress = self._peers.get(message.sender)
        if progress is None or self.role is not Role.LEADER:
            return
        progress.answers(self.clock)
        if message.is_rejected:
            agreement = self.log.agreement(message.hint_index, message.hint_term)
            if progress.rejected(message.index, agreement):
                self._is_dirty = True
            return
        if progress.accepted(message.index):
            if message.index > self.log.commit and progress.is_voter:
                self._advance_commit()
            if message.sender == self._transferee:
                self._hand_over_if_ready()
        self._is_dirty = self.role is Role.LEADER

    def _on_heartbeat_reply(self, message: HeartbeatReply) -> None:
        progress = self._peers.get(message.sender)
        if progress is None or self.role is not Role.LEADER:
            return
        progress.answers(self.clock)
        if progress.is_voter:
            self._observe(message)
        if message.round > progress.round:
            progress.round = message.round
            self._confirm_rounds()
        if progress.answered():
            self._ask(message.sender, progress)
        if progress.next <= self.log.last:
            self._is_dirty = True

    def _observe(self, reply: HeartbeatReply) -> None:
        """Take the gap before a voter's answer for a delay, unless the voter has restarted."""
        life, before = self._answered.get(reply.sender, (0, 0))
        self._answered[reply.sender] = (reply.life, self.clock)
        if life and life == reply.life:
            self.timeout.observed(self.clock - before, self.clock)
        self.timeout.told(reply.delay, self.clock)

    def _hand_over_if_ready(self) -> None:
        """Tell the chosen successor to start an election, if it has all entries."""
        progress = self._peers.get(self._transferee)
        if progress is not None and progress.match == self.log.last:
            self._has_handed_over = True
            self._messages.append(TimeoutNow(self.id, self._transferee, self.term))

    # The follower's side.

    def _on_append(self, message: Append) -> None:
        self._hear(message.sender)
        log = self.log
        previous = message.previous_index
        if previous < log.start:
            # These entries were committed and then dropped here. Up to this member's commit index
            # its log equals the leader's.
            self._promise(AppendReply(self.id, message.sender, self.term, log.commit))
            return
        cut = log.merge(previous, message.previous_term, message.entries)
        if cut < 0:
            hint = log.agreement(previous, message.previous_term)
            self._messages.append(
                AppendReply(
                    self.id, message.sender, self.term, previous, True, hint, log.term(hint)
                )
            )
            return
        if cut > 0:
            self._cap_marks(cut)
        if log.membership is not self._membership:
            self._membership_changed()
        last = previous + len(message.entries.data)
        log.commit_to(min(message.commit, last))
        self._commit_moved()
        self._promise(AppendReply(self.id, message.sender, self.term, last))

    def _is_snapshot_in_log(self, snapshot: Snapshot) -> bool:
        """Whether this member's log has the snapshot's last entry, and thus all before it."""
        return self.log.term(snapshot.index) == snapshot.term

    def _on_install(self, message: Install) -> None:
        self._hear(message.sender)
        log = self.log
        snapshot = message.snapshot
        if snapshot.index <= log.commit:
            index = log.commit
        elif self._is_snapshot_in_log(snapshot):
            index = snapshot.index
            log.commit_to(index)
            self._commit_moved()
        else:
            index = snapshot.index
            self._restore(snapshot)
        self._promise(AppendReply(self.id, message.sender, self.term, index))

    def _restore(self, snapshot: Snapshot) -> None:
        self.log.reset(snapshot)
        for mark in self._marks:
            mark.last = 0
        self._install = self.snapshot = snapshot
        self._membership_changed()
        self._commit_moved()
