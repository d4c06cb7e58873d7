"""Turns conditions into alerts: waits until they have lasted, and damps those that flap.

A tracker remembers only for how long it has seen a condition, or missed one. A new leader starts
these times again, which can delay a message but loses none.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

import msgspec

from manager.alerts.conditions import Condition, Cover
from manager.store.silences import find_silence_end
from proto.access.collections import ROOT
from proto.ids import new_id
from proto.objects import Alert, AlertSilence
from proto.objects.alerts import CRITICAL
from proto.system.storedtimes import is_future
from proto.text import printable

CLEAR_SECONDS = 15.0
"""How long a condition must be gone before its alert is resolved, or milder before it follows."""
FLAPPING_CLEAR_SECONDS = 600.0
"""The same for an alert that was resolved `FLAPS_MIN` times in the `FLAP_SECONDS` before it, and
for the severity of one that has got worse that often."""
FLAPS_MIN = 2
FLAP_SECONDS = 900.0
ACTIVE_MAX = 2_000
HISTORY_MAX = 1_000
HISTORY_SECONDS = 30 * 86_400
TEXT_CHARACTERS_MAX = 500

replace = msgspec.structs.replace


class Moment(NamedTuple):
    """A time: `wall` in seconds since the epoch, and `monotonic` for durations."""

    wall: float
    monotonic: float


class _Wait(NamedTuple):
    """Since when a condition holds, and the longest hold that it has had meanwhile."""

    start: Moment
    seconds: float


class Tracker:
    """Decides which alerts are raised, changed and resolved."""

    def __init__(self, rng: random.Random) -> None:
        """Take the IDs of alerts from `rng`."""
        self._rng = rng
        self._waits: dict[tuple[str, Cover], _Wait] = {}
        self._gone_since: dict[str, Moment] = {}
        self._milder_since: dict[str, Moment] = {}

    def decide(
        self,
        alerts: Collection[Alert],
        silences: Collection[AlertSilence],
        conditions: Iterable[Condition],
        now: Moment,
    ) -> list[Alert]:
        """Return the alerts that are new or have changed. It may be repeated if they are lost.

        An alert that stays open without its problem says so.
        """
        active = {row.key: row for row in alerts if not row.resolved_at}
        holding = {condition.key: condition for condition in conditions}
        waits, self._waits = self._waits, {}
        milder, self._milder_since = self._milder_since, {}
        changed, room = [], ACTIVE_MAX - len(active)
        for key, condition in sorted(holding.items()):
            wait = waits.get((key, condition.cover)) or _begin_wait(condition, now)
            wait = _begin_wait(condition, now) if is_future(wait.start.wall, now.wall) else wait
            wait = _Wait(wait.start, max(wait.seconds, condition.hold_seconds))
            if condition.has_failed:
                # Planned work has gone wrong, so its longer hold no longer applies.
                due = now.monotonic - wait.start.monotonic + condition.hold_seconds
                wait = wait._replace(seconds=min(wait.seconds, due))
            self._waits[key, condition.cover] = wait
            is_due = _is_due(condition, wait, now)
            if (alert := active.get(key)) is not None:
                updated = _update_alert(alert, condition, is_due=is_due)
                if updated.severity == CRITICAL and condition.severity != CRITICAL:
                    since = self._milder_since[key] = milder.get(key, now)
                    if _has_cleared(since, now, flaps=alert.revision - 1):
                        updated = replace(updated, severity=condition.severity)
                if updated != alert:
                    changed.append(updated)
            elif is_due and room > 0:
                room -= 1
                changed.append(self._create_alert(condition, wait.start.wall))
        gone = [row for key, row in sorted(active.items()) if key not in holding]
        return changed + self._end_alerts(gone, alerts, silences, now)

    def _end_alerts(
        self,
        gone: Sequence[Alert],
        alerts: Collection[Alert],
        silences: Collection[AlertSilence],
        now: Moment,
    ) -> list[Alert]:
        """Return those of the alerts without a condition that are resolved or marked now."""
        changed = []
        self._gone_since = {row.key: self._gone_since.get(row.key, now) for row in gone}
        flaps = _count_flaps(alerts, gone)
        for row in gone:
            since = self._gone_since[row.key]
            if _has_cleared(since, now, flaps=flaps[row.key]):
                is_muted = row.is_muted or bool(find_silence_end(silences, row, since.wall))
                changed.append(replace(row, resolved_at=since.wall, is_muted=is_muted))
            elif not row.has_recovered:
                changed.append(replace(row, has_recovered=True))
        return changed

    def _create_alert(self, condition: Condition, seen_at: float) -> Alert:
        alert = Alert(
            id=new_id(self._rng),
            key=condition.key,
            rule=condition.rule,
            since=condition.since or seen_at,
            severity=condition.severity,
            items=condition.items,
            is_for_team=condition.cover is Cover.NODE,
        )
        return _copy_texts(alert, condition)


def _begin_wait(condition: Condition, now: Moment) -> _Wait:
    """Count planned work from its start if the state has that, so that a new leader goes on."""
    seconds = max(0.0, now.wall - condition.planned_at) if condition.planned_at else 0.0
    return _Wait(Moment(now.wall - seconds, now.monotonic - seconds), 0.0)


def _is_due(condition: Condition, wait: _Wait, now: Moment) -> bool:
    has_no_team = condition.cover is Cover.NODE and condition.collection == ROOT
    if condition.cover is Cover.OTHER or has_no_team:
        return False
    if condition.observed_at is not None and condition.observed_at < wait.start.wall + wait.seconds:
        return False
    held = now.monotonic - wait.start.monotonic
    if condition.due_at and is_future(condition.since, now.wall):
        return held >= max(wait.seconds, condition.due_at - condition.since)
    return now.wall >= condition.due_at and held >= wait.seconds


def _has_cleared(since: Moment, now: Moment, *, flaps: int) -> bool:
    seconds = FLAPPING_CLEAR_SECONDS if flaps >= FLAPS_MIN else CLEAR_SECONDS
    return now.monotonic - since.monotonic >= seconds


def _copy_texts(alert: Alert, condition: Condition) -> Alert:
    return replace(
        alert,
        subject=condition.subject,
        collection=condition.collection,
        summary=printable(condition.summary, TEXT_CHARACTERS_MAX),
        affects=printable(condition.affects, TEXT_CHARACTERS_MAX),
        advice=printable(condition.advice, TEXT_CHARACTERS_MAX),
        is_muted=condition.is_muted,
        task_id=condition.task_id,
        deployment_id=condition.deployment_id,
        has_recovered=False,
    )


def _update_alert(alert: Alert, condition: Condition, *, is_due: bool) -> Alert:
    """Follow a condition, except for a fall of its severity. Each rise is told."""
    alert = _copy_texts(alert, condition)
    if condition.has_quiet_items:
        alert = replace(alert, items=condition.items)
    if not is_due:
        return alert
    severity = CRITICAL if CRITICAL in {alert.severity, condition.severity} else alert.severity
    is_worse = severity != alert.severity or not set(condition.items) <= set(alert.items)
    return replace(
        alert,
        severity=severity,
        items=condition.items,
        revision=alert.revision + is_worse,
        is_for_team=alert.is_for_team and condition.cover is Cover.NODE,
    )


def _count_flaps(alerts: Iterable[Alert], gone: Sequence[Alert]) -> Counter[str]:
    starts = {row.key: row.since - FLAP_SECONDS for row in gone}
    if not starts:
        return Counter()
    return Counter(
        row.key for row in alerts if row.key in starts and row.resolved_at > starts[row.key]
    )


def find_forgotten(alerts: Iterable[Alert], now: float) -> list[Alert]:
    """Return the resolved alerts that leave the history."""
    history = sorted((row for row in alerts if row.resolved_at), key=lambda row: -row.resolved_at)
    oldest = now - HISTORY_SECONDS
    return [row for i, row in enumerate(history) if i >= HISTORY_MAX or row.resolved_at < oldest]
