"""On the leader, marks the updates that `errorrates` finds failing; the updater then acts on it."""

from __future__ import annotations

from functools import partial

import msgspec
import structlog

from manager.orchestrator.rollout import is_active
from manager.orchestrator.updates.errorrates import (
    closed_port,
    error_rise,
    explain_late_failure,
    explain_silence,
    may_roll_back_late,
)
from manager.proxy.reports import read_outcome
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Store, Transaction, View
from proto.clock import Clock
from proto.errors import SwarmError
from proto.objects import ProxySettings, Service, UpdateReport, UpdateState
from proto.routing.traffic import TrafficLog
from proto.services.updatereports import with_report

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


CHECK_SECONDS = 0.5


async def watch_error_rates(store: Store, traffic: TrafficLog, clock: Clock) -> None:
    """Judge the routed services during and soon after their updates, until cancelled."""
    since = clock.wall()

    def judge(view: View, service: Service) -> str:
        now = clock.monotonic()
        outcome = read_outcome(traffic, service, now)
        if not is_active(service):
            return explain_late_failure(outcome)
        return (
            error_rise(service, traffic, now=now, wall=clock.wall())
            or closed_port(service, view.tasks.find("service_id", service.id))
            or explain_silence(service, outcome)
        )

    async def reconcile() -> Result:
        view = store.view()
        routed = view.services.find("routed", True) if len(view.table(ProxySettings)) else ()
        is_late = partial(may_roll_back_late, view, since=since, wall=clock.wall())
        watched = [service for service in routed if is_active(service) or is_late(service)]
        for service in watched:
            if reason := judge(view, service):
                try:
                    await store.update(partial(_mark, judged=service, reason=reason))
                except SwarmError as error:
                    log.warning("update_not_failed", service_id=service.id, error=error.message)
        return CHECK_SECONDS if watched else IDLE

    retry = Retry("error_rates_not_judged", CHECK_SECONDS)
    loop = Reconciler(reconcile, retry, pause_seconds=CHECK_SECONDS)
    await loop.run(store.watch(Service, ProxySettings))


def _mark(tx: Transaction, judged: Service, reason: str) -> None:
    """Store the failure, unless the update is not the judged one any more.

    One that has completed begins again, so that the updater rolls it back.
    """
    service, before = tx.services.get(judged.id), judged.update_status
    status = None if service is None else service.update_status
    if service is None or status is None or before is None:
        return
    is_same = (status.state, status.started_at) == (before.state, before.started_at)
    if is_same and service.spec_version == judged.spec_version:
        if status.state is UpdateState.COMPLETED:
            status = msgspec.structs.replace(status, state=UpdateState.UPDATING, completed_at=None)
            status = with_report(status, UpdateReport())
        status = msgspec.structs.replace(status, failure=reason)
        tx.update(msgspec.structs.replace(service, update_status=status))
