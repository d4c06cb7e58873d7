"""The leader's loop: applies the rules, stores the alerts, and has them delivered.

It looks at the state's version once a second instead of watching, so that a commit wakes nothing.
What only channels, the heartbeat or advisories need is loaded when the cluster has them.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

import msgspec
import structlog

from manager.alerts.conditions import Condition, Cover
from manager.alerts.rules.table import RULES, SLOW_RULES, Rule, apply_rules
from manager.alerts.silences import find_orphans
from manager.alerts.situation import Facts, Situation
from manager.alerts.tracker import Moment, Tracker, find_forgotten
from manager.controllers.alerts.checkups import Checkups
from manager.controllers.alerts.observer import Observer
from manager.controllers.context import Context
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import Result
from manager.store import Store, Transaction, View
from proto.errors import SwarmError
from proto.objects import (
    Alert,
    AlertChannel,
    AlertSettings,
    AlertSilence,
    ProxySettings,
    VulnDatabase,
)
from proto.objects.alerts import ERRORS_RULE
from proto.world import get_world

if TYPE_CHECKING:
    from manager.alerts.notices import Notice
    from manager.controllers.alerts.delivery import Deliverer
    from manager.controllers.alerts.routes import RouteObserver

# ruff: noqa: PLC0415 -- see above

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

TICK_SECONDS = 1.0
IDLE_SECONDS = 5.0
"""How often the rules are applied to a state that does not change, and at least to a large one."""
SLOW_SECONDS = 30.0
REST_FACTOR = 50
"""After the rules, the loop rests for this many times as long as they took."""


async def keep_alerts(context: Context) -> None:
    """Raise, resolve and deliver alerts, until cancelled."""
    async with asyncio.TaskGroup() as group:
        retry = Retry("alerts_not_stored", IDLE_SECONDS, level="info")
        await Reconciler(_Alerter(context, group).reconcile, retry).run(delay_seconds=TICK_SECONDS)


class _Alerter:
    def __init__(self, context: Context, group: asyncio.TaskGroup) -> None:
        self._context = context
        self._store = context.manager.store
        self._clock = context.clock
        self._group = group
        self._observer = Observer(context.manager, group, context.clock)
        self._routes: RouteObserver | None = None
        self._checkups = Checkups(context, group, self._store.view())
        self._tracker = Tracker(get_world().rng)
        self._advisories: Mapping[str, tuple[str, ...]] | None = None
        self._judged: tuple[int, Facts] | None = None
        self._judged_at = self._slow_at = self._rest_until = -math.inf
        self._conditions: list[Condition] = []
        self._slow_conditions: list[Condition] = []
        self._deliverer: Deliverer | None = None
        self._has_heartbeat = self._has_scanner = False

    async def reconcile(self) -> Result:
        view = self._store.view()
        await self._judge(view)
        self._start_parts(view)  # Afterwards, so that no heartbeat hides rules that crash.
        try:
            await self._store_alerts()
        except SwarmError:
            self._deliver_stored()
            raise
        self._deliver_stored()
        return TICK_SECONDS

    def _deliver_stored(self) -> None:
        if self._deliverer is not None:
            view = self._store.view()
            self._deliverer.start_due(view, list(view.table(Alert)))

    def _start_parts(self, view: View) -> None:
        if self._deliverer is None and len(view.table(AlertChannel)):
            from manager.controllers.alerts.causes import read_cause
            from manager.controllers.alerts.delivery import Deliverer

            record, read = (
                partial(_record, self._store),
                partial(read_cause, self._context.services),
            )
            self._deliverer = Deliverer(record, self._group, self._clock, read)
        if not self._has_heartbeat and any(row.heartbeat_url for row in view.table(AlertSettings)):
            from manager.controllers.alerts.heartbeat import send_heartbeats

            self._has_heartbeat = True
            self._group.create_task(send_heartbeats(self._store))
        if not self._has_scanner and any(row.images for row in view.table(VulnDatabase)):
            from manager.controllers.alerts.advisories import watch_advisories

            self._has_scanner = True
            self._group.create_task(watch_advisories(self._context, self._set_advisories))

    def _set_advisories(self, advisories: Mapping[str, tuple[str, ...]]) -> None:
        self._advisories = advisories

    async def _gather_facts(self, view: View) -> Facts:
        facts = self._observer.observe()
        if len(view.table(ProxySettings)):
            if self._routes is None:
                from manager.controllers.alerts.routes import RouteObserver

                self._routes = RouteObserver(self._context, view)
            facts = await self._routes.add_facts(view, facts)
        return facts._replace(advisories=self._advisories, checkup=self._checkups.last)

    async def _judge(self, view: View) -> None:
        facts, start = await self._gather_facts(view), self._clock.monotonic()
        situation = Situation(view, facts, self._clock.wall())
        is_changed = (view.version, facts) != self._judged and start >= self._rest_until
        if is_changed or start >= self._judged_at + IDLE_SECONDS:
            self._conditions = await _apply_in_thread(RULES, situation)
            self._judged, self._judged_at = (view.version, facts), start
            self._rest_until = start + (self._clock.monotonic() - start) * REST_FACTOR
        # Only failures that no missing task explains are a reason to look at the network.
        failing = [
            c.key for c in self._conditions if c.rule == ERRORS_RULE and c.cover is Cover.NONE
        ]
        self._checkups.start_due(view, failing)
        if start >= self._slow_at + SLOW_SECONDS:
            self._slow_conditions = await _apply_in_thread(SLOW_RULES, situation)
            self._slow_at = start

    async def _store_alerts(self) -> None:
        view, now = self._store.view(), Moment(self._clock.wall(), self._clock.monotonic())
        alerts, conditions = view.table(Alert), (*self._conditions, *self._slow_conditions)
        silences = list(view.table(AlertSilence))
        if changed := self._tracker.decide(list(alerts), silences, conditions, now):
            await self._store.batch(changed, _put_alert)
            for alert in changed:
                if alert.resolved_at or alert.id not in alerts:
                    event = "alert_resolved" if alert.resolved_at else "alert_raised"
                    log.info(event, rule=alert.rule, subject=alert.subject)
            forgotten = find_forgotten(self._store.view().table(Alert), now.wall)
            await self._store.batch(forgotten, lambda tx, alert: tx.delete(Alert, alert.id))
        if find_orphans(self._store.view()):
            await self._store.update(_remove_orphans)


def _remove_orphans(tx: Transaction) -> None:
    for silence in find_orphans(tx):
        tx.delete(AlertSilence, silence.id)


async def _apply_in_thread(rules: Sequence[Rule], situation: Situation) -> list[Condition]:
    return await asyncio.to_thread(apply_rules, rules, situation)


def _put_alert(tx: Transaction, alert: Alert) -> None:
    """Store an alert, and keep what was delivered of it meanwhile."""
    if (row := tx.table(Alert).get(alert.id)) is not None:
        tx.update(
            msgspec.structs.replace(alert, version=row.version, told=row.told, closed=row.closed)
        )
    else:
        tx.create(alert)


async def _record(store: Store, channel_id: str, notices: Sequence[Notice], error: str) -> None:
    from manager.alerts.channels import record_attempt
    from manager.alerts.notices import mark_told

    def mark(tx: Transaction, notice: Notice) -> None:
        if (alert := tx.table(Alert).get(notice.alert.id)) is not None:
            tx.update(mark_told(alert, channel_id, notice))

    if notices:
        await store.batch(notices, mark)
    await store.update(lambda tx: record_attempt(tx, channel_id, error))
