"""Passing on committed entries, answers to reads, and changes of the leader.

Entries that were proposed on this member complete their futures; all others go to the listener.
Both happen in the order of the log, in one turn of the event loop. When leadership is lost, the
proposals that are not committed fail, and their outcome is unknown.
"""

from __future__ import annotations

import asyncio

import structlog

from proto.errors import (
    NotLeaderError,
    SwarmError,
    UnavailableError,
)
from raft.core import (
    NOBODY,
    Entries,
    Role,
)
from raft.peers import PeerConnections
from raft.proposals import Failure

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class Applying(PeerConnections):
    """The layer of committed entries; see the module."""

    def _commit(self, entries: Entries) -> None:
        """Complete the proposals of this member, and hand other entries to the listener."""
        if entries.last <= self._applied:
            return
        if self._listener is None or self._installing is not None:
            self._backlog.append(entries)
            return
        index = max(entries.first, self._applied + 1)
        last = entries.last
        self._is_busy = False
        if self._leading and entries.terms[-1][1] != self._leading:
            # Entries of another leader are committed, so this member's at these indexes are lost.
            self._lose()
        while index <= last:
            waiting = self._proposals.first_waiting()
            if waiting == index:
                index = self._proposals.committed(last, self._clock.monotonic()) + 1
            else:
                until = last if waiting < index else min(last, waiting - 1)
                self._hand_over(entries, index, until)
                index = until + 1
        self._applied = last

    def _hand_over(self, entries: Entries, first: int, last: int) -> None:
        data = entries.data[first - entries.first : last - entries.first + 1]
        for index in entries.changes:
            if first <= index <= last:
                data[index - first] = b""
        assert self._listener is not None
        self._listener.apply(first, data)
        for index in entries.changes:
            change = self._changes.pop(index, None)
            if change is not None and not change.done():
                change.set_result(index)

    def _drain_backlog(self) -> None:
        backlog, self._backlog = self._backlog, []
        for entries in backlog:
            self._commit(entries)

    async def _install(self) -> None:
        """Let the listener install a snapshot, then hand it the entries that waited for that."""
        while self._applied < self._install_index:
            index = self._install_index
            while self._storage.snapshot_index < index:
                await self._next_change()
            try:
                if self._listener is not None:
                    await self._listener.install(index, self._storage.read_snapshot())
            except Exception as error:  # noqa: BLE001 -- whatever failed, there is no valid state
                if index == self._install_index:
                    self._break(error)
                    return
            else:
                self._applied = index
                log.info("snapshot_installed", index=index)
        self._installing = None

        def work() -> None:
            if self._listener is not None:
                self._drain_backlog()
            self._pump()

        self._guarded(work)

    def _fail_placed(self, error: Failure) -> int:
        """Fail all proposals and changes that are in the log and not committed; return how many."""
        changes, self._changes = self._changes, {}
        for change in changes.values():
            if not change.done():
                change.set_exception(error())
        return self._proposals.fail_placed(error) + len(changes)

    # Reads.

    def _ask_read(self) -> tuple[int, asyncio.Future[int]]:
        """Ask for the index that makes a read linearizable.

        Returns:
            The number of the read, and a future that is done once that index is applied.

        Raises:
            NotLeaderError, ResourceExhaustedError, UnavailableError: no leader is known.
        """
        self._read_context += 1
        context = self._read_context
        future: asyncio.Future[int] = self._loop.create_future()
        self._catch_up()
        if not self._core.read_index(context):
            raise self._refusal()
        self._reads[context] = future
        self._guarded(self._pump)
        return context, future

    def _read_refusal(self) -> SwarmError:
        if self._core.is_leader:
            return UnavailableError("too many reads are waiting for the other managers; try again")
        return NotLeaderError(self._leader_address())

    def _serve_reads(self) -> None:
        waiting = []
        for state in self._read_states:
            if state.index > self._applied:
                waiting.append(state)
                continue
            future = self._reads.pop(state.context, None)
            if future is not None and not future.done():
                future.set_result(state.index)
        self._read_states = waiting

    def _fail_read(self, context: int, error: SwarmError) -> None:
        future = self._reads.pop(context, None)
        if future is not None and not future.done():
            future.set_exception(error)

    # Roles.

    def _note_leader(self) -> None:
        """Tell the listener if this member has gained or lost leadership, and log a new leader.

        Leadership counts as gained once all entries of former leaders are applied.
        """
        core = self._core
        self._note_leaderless()
        self._note_cut_off()
        if self._leading and (core.role is not Role.LEADER or core.term != self._leading):
            self._lose()
        if core.role is Role.LEADER:
            if self._opening[0] != core.term:
                self._opening = (core.term, core.log.last)
            if not self._leading and self._applied >= self._opening[1] and self._listener:
                self._gain(core.term)
        if core.leader != self._hint:
            self._hint = core.leader
            leader = self._known.get(core.leader)
            log.info(
                "raft_leader_changed",
                term=core.term,
                leader=leader.node_id if leader else "",
                is_self=core.leader == self._me.id and core.leader != NOBODY,
            )

    def _note_cut_off(self) -> None:
        """Note that this member has lacked a majority for longer than an election explains."""
        core, since = self._core, self._leaderless_since
        if core.leader not in {NOBODY, self._me.id}:
            self._cut_off = (0.0, 0.0)
        elif since is not None and self._cut_off is not None:
            now = self._clock.monotonic()
            horizon = now - 2 * self.election_seconds
            if since <= horizon and not self._has_heard_majority(horizon):
                self._cut_off = (now, now - since)
        elif since is None and self._cut_off is None and core.role is Role.LEADER:
            self._cut_off = (self._clock.monotonic(), float("inf"))

    def _note_leaderless(self) -> None:
        """Note since when this member looks for a leader.

        If it led until now, it has already waited for answers in vain, and that time counts.
        """
        core = self._core
        if core.role is Role.LEADER or core.leader != NOBODY:
            self._leaderless_since = None
        elif self._leaderless_since is None and (self._leading or core.role is not Role.FOLLOWER):
            now = self._clock.monotonic()
            self._leaderless_since = now - (self._answer_seconds if self._leading else 0.0)

    @property
    def _answer_seconds(self) -> float:
        """How long a peer that works takes to answer, at most: half an election time-out."""
        return self._settings.election_ticks * self._settings.tick_seconds / 2

    def _gain(self, term: int) -> None:
        self._leading = term
        self._disk_works()
        assert self._listener is not None
        self._listener.lead(term)

    def _lose(self) -> None:
        """End leadership: fail all open proposals, and tell the listener.

        Those that are in the log may still be committed by the next leader.
        """
        term, self._leading = self._leading, 0
        address = self._leader_address()
        queued = self._proposals.fail_queued(lambda: NotLeaderError(address))
        placed = self._fail_placed(
            lambda: UnavailableError(
                "this manager has lost leadership: it is not known whether the change was committed"
            )
        )
        self._held.clear()
        log.warning("raft_leadership_lost", term=term, refused=queued, unknown=placed)
        if self._listener is not None:
            self._listener.follow()

    def _disk_works(self) -> None:
        self._disk_fault = None
        self._reopenings = 0
