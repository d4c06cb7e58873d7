"""An owner's two connections with one standby: for snapshots, and for leases."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import Counter
from collections.abc import AsyncIterator
from typing import Protocol

import structlog

from proto.channel.messages import Text
from proto.errors import RuntimeFailedError, SwarmError, UnavailableError, reason_of
from proto.ids import NodeID
from proto.objects import VolumeStandby
from proto.system.backoff import Backoff
from proto.system.waiting import run_together
from proto.volumes.replication.leases import LEASE_SECONDS, RENEW_SECONDS, Grant, LeaseRequest
from proto.volumes.replication.reports import NO_SPACE, LinkReport
from proto.volumes.replication.snapshots import get_time
from worker.replication import messages as m
from worker.replication.copy import Copy
from worker.replication.groups import Groups, Round
from worker.replication.peers import CONNECT_SECONDS_MAX, Peer, connect
from worker.replication.trees import read_output

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

RETRY_SECONDS_MIN, RETRY_SECONDS_MAX = 0.1, 1.0
FAILED_TRANSFER_SECONDS = 5.0
AHEAD_SECONDS, AHEAD_ROUNDS_MAX = 0.5, 4
"""A move stops its tasks after a round that was so short, or after so many."""


class Source(Protocol):
    """The owner, as its links use it."""

    def ask_lease(self, grantor: str) -> LeaseRequest:
        """Return a request for a lease."""

    def take_lease(self, grantor: str, grant: Grant, asked_at: float) -> None:
        """Count a grant."""

    async def capture(self) -> str:
        """Return a snapshot with all writes until now, pinned once."""

    async def prune(self) -> None:
        """Delete the snapshots for replication that nobody needs."""


class Link:
    """The work for one standby, during one epoch.

    Attributes:
        bases: the snapshots that it has, or is getting; None until it has said so.
    """

    def __init__(
        self, copy: Copy, source: Source, standby: VolumeStandby, groups: Groups | None = None
    ) -> None:
        """Prepare the link; `send_snapshots` and `renew_leases` run it."""
        self.node_id: NodeID = standby.node_id
        self.bases: set[str] | None = None
        self._copy = copy
        self._groups = groups or Groups()
        self._source = source
        self._since, self._epoch = standby.since, copy.row.epoch
        self._clock = copy.host.clock
        self._is_due, self._is_lease_due = asyncio.Event(), asyncio.Event()
        self._error, self._failing_since = "", 0.0
        self._has_broken = self._keeps_error = False
        self._hurried_rounds, self._is_ahead = 0, False
        self._sent_bytes = 0
        self._refused_parents: set[str] = set()
        self._peers: set[Peer] = set()

    @property
    def is_failing(self) -> bool:
        """Whether the last attempt to send has failed, and no promising one is under way."""
        return bool(self._error)

    def report(self) -> LinkReport:
        """Describe the link."""
        return LinkReport(
            error=self._error,
            failing_seconds=self._clock.monotonic() - self._failing_since if self._error else 0.0,
            is_ahead=self._is_ahead and self._copy.row.successor == self.node_id,
            sent_bytes=self._sent_bytes + sum(peer.sent_bytes for peer in self._peers),
        )

    def wake(self) -> None:
        """Begin a round now."""
        self._is_due.set()

    def renew_now(self) -> None:
        """Ask for a lease now."""
        self._is_lease_due.set()

    @contextlib.asynccontextmanager
    async def _connect(self, *, is_for_leases: bool) -> AsyncIterator[Peer]:
        host = self._copy.host
        if self.node_id not in host.addresses:
            raise UnavailableError("its address is not known")
        async with connect(host.security, self.node_id, host.addresses[self.node_id]) as peer:
            held = self._source.ask_lease(self.node_id).held
            if held == math.inf:
                raise UnavailableError("the owner could not fence its tasks")
            self._peers.add(peer)
            try:
                hello = m.Hello(
                    volume_id=self._copy.row.id,
                    epoch=self._epoch,
                    since=self._since,
                    held=held,
                    is_for_leases=is_for_leases,
                )
                await peer.send(hello)
                await peer.receive(Text, CONNECT_SECONDS_MAX)
                yield peer
            finally:
                self._peers.discard(peer)
                self._sent_bytes += peer.sent_bytes

    async def renew_leases(self) -> None:
        """Ask the standby for a lease every second, until cancelled."""
        was_connected = False
        while True:
            try:
                async with self._connect(is_for_leases=True) as peer:
                    if was_connected:  # If it has rebooted, its copy needs a confirmation.
                        self._is_due.set()
                    was_connected = True
                    while True:
                        asked_at = self._clock.monotonic()
                        await peer.send(m.Renew(self._source.ask_lease(self.node_id)))
                        renewed = await peer.receive(m.Renewed, LEASE_SECONDS / 2)
                        self._source.take_lease(self.node_id, renewed.grant, asked_at)
                        await _wait(self._is_lease_due, RENEW_SECONDS)
            except SwarmError as error:
                log.debug("lease_not_renewed", peer_id=self.node_id, reason=error.message)
            await _wait(self._is_lease_due, RENEW_SECONDS / 2)

    async def send_snapshots(self) -> None:
        """Bring the standby up to date in each interval, until cancelled."""
        backoff = Backoff(RETRY_SECONDS_MIN, RETRY_SECONDS_MAX)
        while True:
            is_connected = is_rejected = False
            try:
                async with self._connect(is_for_leases=False) as peer:
                    is_connected = True
                    if not self._keeps_error:  # A first copy may take hours, and is no failure.
                        self._error = ""
                    with self._groups.register_link(self._copy, self.node_id, self._is_due):
                        while True:
                            began = self._clock.monotonic()
                            await peer.keep_alive(self._send_round(peer))
                            backoff.reset()
                            await peer.keep_alive(self._end_round(self._clock.monotonic() - began))
            except (SwarmError, OSError) as error:
                self._note_failure(reason_of(error))
                is_rejected = is_connected and not isinstance(error, UnavailableError)
                # A transfer that is rejected or breaks twice counts as failing until one succeeds.
                self._keeps_error |= is_rejected or (is_connected and self._has_broken)
                self._has_broken |= is_connected
            pause = backoff.next_seconds()
            await _wait(self._is_due, FAILED_TRANSFER_SECONDS if is_rejected else pause)

    def _note_failure(self, reason: str) -> None:
        if not self._error:
            self._failing_since = self._clock.monotonic()
        if reason != self._error:
            log.info(
                "copy_not_updated", volume=self._copy.row.name, peer_id=self.node_id, reason=reason
            )
        self._error, self._is_ahead = reason, False

    async def _end_round(self, seconds: float) -> None:
        row, self._error = self._copy.row, ""
        self._has_broken = self._keeps_error = False
        is_hurried = row.successor == self.node_id and not row.is_closed
        self._hurried_rounds = self._hurried_rounds + 1 if is_hurried else 0
        is_short = seconds < AHEAD_SECONDS or self._hurried_rounds >= AHEAD_ROUNDS_MAX
        if is_hurried and is_short and not self._is_ahead:
            self._copy.host.changed()
        self._is_ahead = is_hurried and is_short
        await self._source.prune()
        interval = row.settings.interval_seconds - seconds
        await _wait(
            self._is_due, (AHEAD_SECONDS if self._is_ahead else 0) if is_hurried else interval
        )

    async def _send_round(self, peer: Peer) -> None:
        copy = self._copy
        await peer.send(m.Ask())
        have = await peer.receive(m.Have)
        theirs = set(have.snapshots)
        self.bases = {have.head} if have.head in copy.bases else theirs & set(copy.bases)
        shared = await self._groups.begin_round(copy, self.node_id, have.cuts)
        head, cut, whole_cut = shared or Round(await self._source.capture())
        try:
            self.bases.add(head)
            await self._send(peer, head, theirs, have.head)
            await peer.send(m.Confirm(head, tuple(copy.bases), cut, whole_cut))
            await peer.receive(Text)
            self.bases = {head}
        finally:
            copy.pins -= Counter([head])
        for name in copy.shown:
            await self._send(peer, name, theirs, head)

    async def _send(self, peer: Peer, name: str, theirs: set[str], preferred: str) -> None:
        copy = self._copy
        if name in theirs or name not in copy.snapshots:
            return
        common = theirs & copy.snapshots - self._refused_parents
        parent = preferred if preferred in common else max(common, key=get_time, default="")
        options = ("-p", str(copy.image.root / parent)) if parent else ()
        command = ("btrfs", "--quiet", "send", *options, str(copy.image.root / name))
        copy.pins += Counter([name, parent])
        try:
            await peer.send(m.Send(name, parent))
            await _send_output(peer, command)
        except RuntimeFailedError as error:
            # The next attempt takes another parent, and in the end none. That needs more space.
            if NO_SPACE not in error.message:
                self._refused_parents = self._refused_parents & copy.snapshots | {parent}
            raise
        finally:
            copy.pins -= Counter([name, parent])
        if not parent:
            log.info("copy_sent_whole", volume=copy.row.name, peer_id=self.node_id)
        theirs.add(name)


async def _send_output(peer: Peer, command: tuple[str, ...]) -> None:
    """Send a program's output as a stream, and wait for the answer, which may come early."""

    async def send() -> None:
        async with contextlib.aclosing(read_output(command)) as pieces:
            await peer.send_stream(pieces)

    await run_together(send(), peer.receive(Text))


async def _wait(event: asyncio.Event, seconds: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
    event.clear()
