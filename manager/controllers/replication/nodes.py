"""The leader's connection with one node: sends it rows, takes its reports, and grants leases."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import msgspec
import structlog
from msgspec.structs import replace

from manager.controllers.context import Context
from manager.replication.observations import Observations, needs_extension
from manager.store import Transaction, View
from manager.store.volumes.replicated.rows import find_address, store_volume
from proto.channel.sockets import Channel
from proto.errors import SwarmError, UnavailableError, reason_of
from proto.ids import NodeID
from proto.objects import ReplicatedVolume
from proto.system.backoff import Backoff
from proto.system.waiting import timeout_without_pauses, until_first
from proto.text import printable
from proto.volumes.replication import leases, roles
from proto.volumes.replication.leases import LEASE_SECONDS, Grant, LeaseRequest
from proto.volumes.replication.reports import CopyReport, Heard
from worker.replication import messages as m

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

RETRY_SECONDS_MIN, RETRY_SECONDS_MAX = 0.1, 1.0
SILENCE_SECONDS_MAX = LEASE_SECONDS / 2
"""After this time another connection is tried, while the node's lease still holds."""
TEXT_CHARACTERS_MAX = 300
DECODER: msgspec.json.Decoder[m.FromNode] = msgspec.json.Decoder(m.FromNode)


class NodeSession:
    """Connects to a node again and again.

    Attributes:
        is_idle: whether the node has no copies, and has confirmed that.
    """

    def __init__(
        self, context: Context, node_id: NodeID, seen: Observations, wake: Callable[[], None]
    ) -> None:
        """Write reports into `seen`, and call `wake` when one may call for a decision."""
        self.is_idle = False
        self._context = context
        self._store = context.manager.store
        self._node_id = node_id
        self._seen = seen
        self._wake = wake
        self._rows: tuple[ReplicatedVolume, ...] = ()
        self._addresses: dict[NodeID, str] = {}
        self._groups: tuple[tuple[str, ...], ...] = ()
        self._is_changed = asyncio.Event()
        self._backoff = Backoff(RETRY_SECONDS_MIN, RETRY_SECONDS_MAX)

    def direct(
        self, view: View, rows: Sequence[ReplicatedVolume], groups: Sequence[tuple[str, ...]] = ()
    ) -> None:
        """Have the node follow committed rows; `groups` has the IDs of linked volumes."""
        ids = {row.id for row in rows}
        own = tuple(group for group in groups if not ids.isdisjoint(group))
        addresses = {key: find_address(view, key) for row in rows for key in row.members}
        addresses = {key: address for key, address in addresses.items() if address}
        if (tuple(rows), addresses, own) != (self._rows, self._addresses, self._groups):
            self._groups = own
            self._rows, self._addresses, self.is_idle = tuple(rows), addresses, False
            self._is_changed.set()

    async def run(self) -> None:
        """Work until cancelled."""
        links = self._context.services.replication_links()
        while True:
            try:
                async with links.connect(self._node_id) as own:
                    channel = Channel(own, DECODER, "the node")
                    await self._send_rows(channel)
                    await until_first(self._send_changes(channel), self._listen(channel))
            except (SwarmError, OSError) as error:
                log.debug("replication_node_lost", node_id=self._node_id, reason=reason_of(error))
            await asyncio.sleep(self._backoff.next_seconds())

    async def _send_rows(self, channel: Channel[m.FromNode]) -> None:
        self._is_changed.clear()
        now = self._context.clock.monotonic()
        await channel.send(
            m.Directions(clock=now, rows=self._rows, addresses=self._addresses, groups=self._groups)
        )

    async def _send_changes(self, channel: Channel[m.FromNode]) -> None:
        while True:
            await self._is_changed.wait()
            await self._send_rows(channel)

    async def _listen(self, channel: Channel[m.FromNode]) -> None:
        while True:
            async with timeout_without_pauses(SILENCE_SECONDS_MAX):
                status = await channel.receive()
            if not isinstance(status, m.Status):
                raise UnavailableError("the node has sent an unexpected message")
            self._backoff.reset()
            self._take_reports(status)
            grants = await self._grant_leases(status.requests) if status.requests else {}
            now = self._context.clock.monotonic()
            await channel.send(m.Directions(clock=now, answers=status.number, grants=grants))

    def _take_reports(self, status: m.Status) -> None:
        copies = {
            row.id: _clean_report(status.copies[row.id])
            for row in self._rows
            if row.id in status.copies
        }
        now, former = self._context.clock.monotonic(), self._seen.heard.get(self._node_id)
        not_before = min(status.clock, now) if math.isfinite(status.clock) else self._seen.began
        self._seen.heard[self._node_id] = Heard(copies, not_before, now)
        self.is_idle = not self._rows and not status.copies
        is_busy = any(row.operation_id for row in self._rows)
        if is_busy or former is None or _summarize(former.copies) != _summarize(copies):
            self._wake()

    async def _grant_leases(self, requests: Mapping[str, LeaseRequest]) -> dict[str, Grant]:
        store = self._store
        if any(leases.is_extension(request.longest) for request in requests.values()):
            await store.update(partial(self._store_extensions, requests=requests))
        committed = (await store.read_barrier()).table(ReplicatedVolume)
        if not store.term:
            return {}
        self._seen.now, newest = (
            self._context.clock.monotonic(),
            store.head().table(ReplicatedVolume),
        )
        grants = {
            key: self._seen.grant_lease((committed.get(key), newest.get(key)), self._node_id, asked)
            for key, asked in requests.items()
        }
        return {key: grant for key, grant in grants.items() if grant is not None}

    def _store_extensions(self, tx: Transaction, requests: Mapping[str, LeaseRequest]) -> None:
        for key, request in requests.items():
            row = tx.table(ReplicatedVolume).get(key)
            if row is not None and roles.is_owner(row, self._node_id) and leases.is_valid(request):
                self._seen.get_promise(row)  # This term's begins with what the row had before.
                if needs_extension(row, request):
                    store_volume(tx, replace(row, extension_seconds=math.ceil(request.longest)))


def _clean_report(report: CopyReport) -> CopyReport:
    links = {
        key: replace(link, error=printable(link.error, TEXT_CHARACTERS_MAX))
        for key, link in report.links.items()
    }
    error = printable(report.error, TEXT_CHARACTERS_MAX)
    warning = printable(report.warning, TEXT_CHARACTERS_MAX)
    return replace(report, error=error, warning=warning, links=links)


def _summarize(copies: Mapping[str, CopyReport]) -> dict[str, object]:
    """Return the part of reports whose changes call for a decision at once."""
    return {
        key: (r.serial, r.error, r.is_deleted, r.is_settled, r.is_active, r.snapshots, r.since)
        for key, r in copies.items()
    }
