"""On the leader, marks the updates that `errorrates` finds failing; the updater then acts on it."""

from __future__ import annotations

from functools import partial

import msgspec
import structlog

from manager.orchestrator.rollout import is_active
from manager.orchestrator.updates.errorrates import closed_port, error_rise
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Store, Transaction
from proto.clock import Clock
from proto.errors import SwarmError
from proto.objects import ProxySettings, Service
from proto.routing.traffic import TrafficLog

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


CHECK_SECONDS = 0.5


async def watch_error_rates(store: Store, traffic: TrafficLog, clock: Clock) -> None:
    """Judge the routed services that are being updated, until cancelled."""

    async def reconcile() -> Result:
        view = store.view()
        routed = view.services.find("routed", True) if len(view.table(ProxySettings)) else ()
        updating = [service for service in routed if is_active(service)]
        for service in updating:
            reason = error_rise(service, traffic, now=clock.monotonic(), wall=clock.wall())
            if reason := reason or closed_port(service, view.tasks.find("service_id", service.id)):
                try:
                    await store.update(partial(_mark, judged=service, reason=reason))
                except SwarmError as error:
                    log.warning("update_not_failed", service_id=service.id, error=error.message)
        return CHECK_SECONDS if updating else IDLE

    retry = Retry("error_rates_not_judged", CHECK_SECONDS)
    loop = Reconciler(reconcile, retry, pause_seconds=CHECK_SECONDS)
    await loop.run(store.watch(Service, ProxySettings))


def _mark(tx: Transaction, judged: Service, reason: str) -> None:
    """Store the failure, unless the update is not the judged one any more."""
    service, before = tx.services.get(judged.id), judged.update_status
    status = None if service is None else service.update_status
    if service is None or status is None or before is None:
        return
    is_same = (status.state, status.started_at) == (before.state, before.started_at)
    if is_same and service.spec_version == judged.spec_version:
        status = msgspec.structs.replace(status, failure=reason)
        tx.update(msgspec.structs.replace(service, update_status=status))
