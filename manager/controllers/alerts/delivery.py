"""Keeps trying to give each channel the notices that it lacks, in their order."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import NamedTuple

import structlog

from manager.access.channels import list_active
from manager.alerts.channels import may_get_logs
from manager.alerts.notices import Notice, find_notices
from manager.controllers.alerts.sending import group_notices, send_notices
from manager.reconciler.loop import Retry, WorkQueue
from manager.reconciler.schedule import DONE, RETRY, Result
from manager.store import View
from manager.store.backup_sets import is_isolated, is_trial
from proto.clock import Clock
from proto.errors import SwarmError
from proto.objects import Alert, AlertChannel, AlertSilence
from proto.objects.alerts import TAKEOVER_RULE

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

RETRY_SECONDS_FIRST = 2.0
RETRY_SECONDS_MAX = 60.0
MESSAGES_MAX = 20
"""How many messages a channel gets before its settings and the silences are read again."""

Record = Callable[[str, Sequence[Notice], str], Awaitable[None]]
"""Stores that a channel has got some notices, or with which error it has not."""
_ReadCause = Callable[[View, Alert], Awaitable[tuple[str, ...]]]


class _Due(NamedTuple):
    view: View
    channel: AlertChannel
    notices: list[Notice]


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
        self._due: dict[str, _Due] = {}
        retry = Retry("alert_delivery_not_recorded", RETRY_SECONDS_FIRST, RETRY_SECONDS_MAX, "info")
        self._channels = WorkQueue(self._deliver, retry)
        # What was sent and could not be recorded must not be sent with each retry.
        self._unrecorded: dict[str, Sequence[Notice]] = {}

    def start_due(self, view: View, alerts: Collection[Alert]) -> None:
        """Start the deliveries that are due."""
        channels = () if is_isolated(view) else list_active(view)
        if is_trial(view):  # The original may still run, and tell of all the rest.
            alerts = [alert for alert in alerts if alert.rule == TAKEOVER_RULE]
        silences = list(view.table(AlertSilence))
        self._due = {
            channel.id: _Due(view, channel, notices)
            for channel in channels
            if (notices := find_notices(channel, alerts, silences, self._clock.wall()))
        }
        self._channels.set_keys(dict.fromkeys(self._due))
        self._channels.start_in(self._group)

    async def _deliver(self, channel_id: str) -> Result:
        if (due := self._due.get(channel_id)) is None:
            return RETRY
        try:
            return DONE if await self._send_all(*due) else RETRY
        finally:
            # Notices that were listed during this run may have been sent by it.
            self._due.pop(channel_id, None)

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
