"""Which messages each channel has yet to get.

There is no queue. An alert records which channels were told, and the rest follows from that.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

import msgspec

from manager.alerts.rules.lapses import CHANNEL_RULE
from manager.store.silences import find_silence_end
from proto.access.collections import ROOT, is_within
from proto.objects import Alert, AlertChannel, AlertSilence
from proto.system.storedtimes import discard_future


class Notice(NamedTuple):
    """A message about the start of an alert, or about its end; `log` has lines with the cause."""

    alert: Alert
    is_resolved: bool
    log: tuple[str, ...] = ()

    @property
    def status(self) -> str:
        """`firing` or `resolved`."""
        return "resolved" if self.is_resolved else "firing"

    @property
    def id(self) -> str:
        """The same for each attempt at this message."""
        return f"{self.alert.id}-{self.alert.revision}-{self.status}"


def find_notices(
    channel: AlertChannel, alerts: Iterable[Alert], silences: Collection[AlertSilence], now: float
) -> list[Notice]:
    """Return what a channel has not got, oldest first."""
    notices = []
    for alert in alerts:
        if channel.id in alert.closed:
            continue
        revision = alert.told.get(channel.id, 0)
        is_new = revision < alert.revision and _is_addressed(channel, alert, silences, now)
        if is_new:
            notices.append(Notice(alert, is_resolved=False))
        if alert.resolved_at and (is_new or revision):
            notices.append(Notice(alert, is_resolved=True))
    return sorted(notices, key=_order_notice)


def _order_notice(notice: Notice) -> tuple[float, str, bool]:
    alert = notice.alert
    at = max(alert.resolved_at, alert.created_at) if notice.is_resolved else alert.created_at
    return at, alert.id, notice.is_resolved


def _is_addressed(
    channel: AlertChannel, alert: Alert, silences: Collection[AlertSilence], now: float
) -> bool:
    if alert.is_muted or not is_within(alert.collection, channel.collection):
        return False
    if alert.is_for_team and channel.collection == ROOT:
        return False
    if alert.key == f"{CHANNEL_RULE}/{channel.id}":
        return False
    if alert.resolved_at:
        return discard_future(channel.created_at, now) < alert.resolved_at
    return not find_silence_end(silences, alert, now)


def mark_told(alert: Alert, channel_id: str, notice: Notice) -> Alert:
    """Return an alert that records the delivery of one of its notices."""
    if notice.is_resolved:
        return msgspec.structs.replace(alert, closed=tuple(sorted({*alert.closed, channel_id})))
    return msgspec.structs.replace(alert, told={**alert.told, channel_id: notice.alert.revision})
