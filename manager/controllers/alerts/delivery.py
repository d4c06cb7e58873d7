"""Keeps trying to give each channel the notices that it lacks, in their order."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import NamedTuple

import structlog

from manager.alerts.channels import may_get_logs
from manager.alerts.notices import Notice, find_notices
from manager.controllers.alerts.sending import group_notices, send_notices
from manager.store import View
from manager.store.backups import awaits_takeover
from proto.clock import Clock
from proto.errors import SwarmError
from proto.objects import Alert, AlertChannel, AlertSilence

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

RETRY_SECONDS_FIRST = 2.0
RETRY_SECONDS_MAX = 60.0
MESSAGES_MAX = 20
"""How many messages a channel gets before its settings and the silences are read again."""

Record = Callable[[str, Sequence[Notice], str], Awaitable[None]]
"""Stores that a channel has got some notices, or with which error it has not."""
_ReadCause = Callable[[View, Alert], Awaitable[tuple[str, ...]]]


class _Retry(NamedTuple):
    at: float
    pause_seconds: float


class Deliverer:
    """Serves each channel in a task of its own, so that one that is down delays no other."""

    def __init__(
        self,
        record: Record,
        group: asyncio.TaskGroup,
        clock: Clock,
        read_cause: _ReadCause | None = None,
    ) -> None:
        """Run the tasks in `group`; `read_cause` returns the lines of an alert's log."""
        self._read_cause = read_cause
        self._record = record
        self._group = group
        self._clock = clock
        self._busy: set[str] = set()
        self._retries: dict[str, _Retry] = {}
        # What was sent and could not be recorded must not be sent with each retry.
        self._unrecorded: dict[str, Sequence[Notice]] = {}

    def start_due(self, view: View, alerts: Collection[Alert]) -> None:
        """Start the deliveries that are due."""
        if awaits_takeover(view):
            return
        channels, silences = view.table(AlertChannel), list(view.table(AlertSilence))
        self._retries = {key: retry for key, retry in self._retries.items() if key in channels}
        for channel in channels:
            retry = self._retries.get(channel.id)
            if channel.id in self._busy or (retry and self._clock.monotonic() < retry.at):
                continue
            if notices := find_notices(channel, alerts, silences, self._clock.wall()):
                self._busy.add(channel.id)
                self._group.create_task(self._deliver(view, channel, notices))

    async def _deliver(self, view: View, channel: AlertChannel, notices: list[Notice]) -> None:
        try:
            is_done = await self._send_all(view, channel, notices)
        except SwarmError as error:
            log.info("alert_delivery_not_recorded", channel=channel.name, error=error.message)
            is_done = False
        finally:
            self._busy.discard(channel.id)
        last = self._retries.pop(channel.id, None)
        if not is_done:
            pause = min(2 * last.pause_seconds, RETRY_SECONDS_MAX) if last else RETRY_SECONDS_FIRST
            self._retries[channel.id] = _Retry(self._clock.monotonic() + pause, pause)

    async def _send_all(self, view: View, channel: AlertChannel, notices: list[Notice]) -> bool:
        if channel.id in self._unrecorded:
            await self._record_sent(channel.id)
            return True
        for message in group_notices(channel, notices)[:MESSAGES_MAX]:
            try:
                await send_notices(view, channel, await self._add_log(view, channel, message))
            except SwarmError as error:
                log.warning("alert_not_sent", channel=channel.name, error=error.message)
                await self._record(channel.id, (), error.message)
                return False
            log.info("alert_sent", channel=channel.name, notices=len(message))
            self._unrecorded[channel.id] = message
            await self._record_sent(channel.id)
        return True

    async def _add_log(
        self, view: View, channel: AlertChannel, message: Sequence[Notice]
    ) -> Sequence[Notice]:
        notice, *others = message
        if others or notice.is_resolved or not (self._read_cause and may_get_logs(view, channel)):
            return message
        return [notice._replace(log=await self._read_cause(view, notice.alert))]

    async def _record_sent(self, channel_id: str) -> None:
        await self._record(channel_id, self._unrecorded[channel_id], "")
        del self._unrecorded[channel_id]
