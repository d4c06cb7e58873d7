"""Each manager's loop for the alerts that cannot be stored in the cluster, such as a lost quorum.

It sends them to the channels of its own copy of the state. They are kept in a file, so that their
end is reported after a restart too.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog

from disk.replace import replace_file
from manager.alerts.rules.local import Progress, Standing, find_local_problems
from manager.alerts.tracker import Moment, Tracker, find_forgotten
from manager.controllers.alerts.observer import Observer
from manager.controllers.context import Context
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import Result
from proto.errors import reason_of
from proto.objects import Alert, AlertChannel, AlertSilence
from proto.world import get_world

if TYPE_CHECKING:
    from manager.alerts.notices import Notice
    from manager.controllers.alerts.delivery import Deliverer

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

FILE_NAME = "alerts.msgpack"
TICK_SECONDS = 2.0
LAPSE_SECONDS = 6.0
"""A fault counts for this long after it was seen, since each attempt at an election hides it."""


class _Saved(msgspec.Struct, frozen=True, array_like=True):
    """The file; one of another membership of this machine is ignored."""

    node_id: str
    alerts: list[Alert]


def _read_alerts(path: Path, node_id: str) -> list[Alert]:
    try:
        saved = msgspec.msgpack.decode(path.read_bytes(), type=_Saved)
    except FileNotFoundError:
        return []
    except (OSError, msgspec.DecodeError) as error:
        log.warning("local_alerts_not_read", path=str(path), error=reason_of(error))
        return []
    return saved.alerts if saved.node_id == node_id else []


async def keep_local_alerts(context: Context) -> None:
    """Raise, resolve and deliver this manager's own alerts, until cancelled."""
    async with asyncio.TaskGroup() as group:
        await _LocalAlerter(context, group).run()


class _LocalAlerter:
    def __init__(self, context: Context, group: asyncio.TaskGroup) -> None:
        self._manager = context.manager
        self._services = context.services
        self._alerts = context.manager.local_alerts
        self._node_id = context.manager.node_id
        self._path = context.services.config.state_dir / FILE_NAME
        self._clock = context.clock
        self._group = group
        self._observer: Observer | None = None
        self._tracker = Tracker(get_world().rng)
        self._deliverer: Deliverer | None = None
        self._saving = asyncio.Lock()
        self._lost_at = self._full_at = -math.inf
        self._disk_error = ""
        self._progress = Progress(context.clock.monotonic())

    async def run(self) -> None:
        saved = await asyncio.to_thread(_read_alerts, self._path, self._node_id)
        self._alerts.update({alert.id: alert for alert in saved if alert.id not in self._alerts})
        retry = Retry("local_alerts_not_judged", TICK_SECONDS)
        await Reconciler(self._reconcile, retry).run(delay_seconds=TICK_SECONDS)

    async def _reconcile(self) -> Result:
        await self._judge()
        view = self._manager.store.view()
        if self._deliverer or (self._alerts and len(view.table(AlertChannel))):
            self._get_deliverer().start_due(view, list(self._alerts.values()))
        return TICK_SECONDS

    def _observe_standing(self) -> Standing:
        now, raft = self._clock.monotonic(), self._manager.raft
        leader = self._manager.leader_node_id()
        is_leader = leader == self._node_id
        is_stalled = self._progress.observe(
            now,
            has_leader=bool(leader),
            applied=raft.applied_index,
            proposed=raft.last_index if is_leader else 0,
        )
        if is_stalled or self._manager.is_majority_lost:
            self._lost_at = now
        if raft.disk_fault:
            self._full_at, self._disk_error = now, raft.disk_fault
        # While no leader is known, as after a restart, a lost quorum has not come back.
        is_raised = any(
            row.subject == "quorum" and not row.resolved_at for row in self._alerts.values()
        )
        is_lost = now - self._lost_at < LAPSE_SECONDS or (is_raised and not leader)
        # A removed manager hears nobody, although the cluster has its quorum.
        is_lost = is_lost and not self._services.is_refused()
        is_full = now - self._full_at < LAPSE_SECONDS
        is_leader = is_leader and self._progress.has_led_in_vain(now)
        return Standing(self._node_id, is_lost, self._disk_error if is_full else "", is_leader)

    async def _judge(self) -> None:
        view, standing = self._manager.store.view(), self._observe_standing()
        conditions = []
        if standing.has_lost_quorum or standing.disk_error:
            self._observer = self._observer or Observer(self._manager, self._group, self._clock)
            conditions = list(find_local_problems(view, self._observer.observe(), standing))
        else:
            self._observer = None  # A follower does not hear the other followers.
        now = Moment(self._clock.wall(), self._clock.monotonic())
        alerts, silences = self._alerts.values(), list(view.table(AlertSilence))
        if changed := self._tracker.decide(alerts, silences, conditions, now):
            for alert in changed:
                created_at = alert.created_at or now.wall
                self._alerts[alert.id] = msgspec.structs.replace(alert, created_at=created_at)
            for alert in find_forgotten(alerts, now.wall):
                del self._alerts[alert.id]
            await self._save()

    def _get_deliverer(self) -> Deliverer:
        if self._deliverer is None:
            from manager.controllers.alerts.delivery import Deliverer  # noqa: PLC0415 -- rare

            self._deliverer = Deliverer(self._record, self._group, self._clock)
        return self._deliverer

    async def _record(self, channel_id: str, notices: Sequence[Notice], _error: str) -> None:
        from manager.alerts.notices import mark_told  # noqa: PLC0415 -- rare

        for notice in notices:
            if (alert := self._alerts.get(notice.alert.id)) is not None:
                self._alerts[alert.id] = mark_told(alert, channel_id, notice)
        if notices:
            await self._save()

    async def _save(self) -> None:
        """Write the file. With a full disk the alerts stay in memory, and are still sent."""
        async with self._saving:
            data = msgspec.msgpack.encode(_Saved(self._node_id, list(self._alerts.values())))
            try:
                await asyncio.to_thread(replace_file, self._path, data)
            except OSError as error:
                log.warning("local_alerts_not_saved", error=reason_of(error))
