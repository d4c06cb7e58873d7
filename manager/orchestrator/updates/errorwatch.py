"""On the leader, stores what requests and time show of an update; the updater then acts on it."""

from __future__ import annotations

from functools import partial

import structlog
from msgspec.structs import replace

from manager.access.quotas import check_services
from manager.health.judge import is_paused_by_failure
from manager.health.probation import Moment, find_fault
from manager.orchestrator.rollout import is_active, is_first_batch_observed
from manager.orchestrator.updates.aftermath import end_pause, mark_failed, may_recover, may_return
from manager.orchestrator.updates.errorrates import closed_port, error_rise, explain_silence
from manager.proxy.reports import read_outcome
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Store, Transaction, View
from proto.clock import Clock
from proto.errors import DeniedError, SwarmError
from proto.objects import ProxySettings, Service, Task, UpdateCause
from proto.routing.traffic import TrafficLog

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


CHECK_SECONDS = 0.5
_SECONDS_PER_SERVICE = 0.002


async def watch_error_rates(store: Store, traffic: TrafficLog, clock: Clock) -> None:
    """Judge the services during their updates, probations and pauses, until cancelled."""
    since = clock.wall()

    def is_routed(view: View, service: Service) -> bool:
        has_proxy = is_active(service) and len(view.table(ProxySettings)) > 0
        return has_proxy and service.id in view.services.find_ids("routed", True)

    def judge(view: View, service: Service, now: Moment) -> Service | None:
        outcome = read_outcome(traffic, service, now.monotonic)
        if is_paused_by_failure(service):
            return end_pause(view, service, outcome, now.wall)
        if is_routed(view, service) and (
            reason := error_rise(service, traffic, now=now.monotonic, wall=now.wall)
            or closed_port(service, view.tasks.find("service_id", service.id))
            or explain_silence(service, outcome)
        ):
            # On a quiet site, the first requests may come only after the first batch.
            is_untried = not outcome.has_answered and not is_first_batch_observed(service)
            is_late = is_untried and may_return(view, service, now.wall)
            return mark_failed(service, UpdateCause.REQUESTS_FAILED, reason, is_late=is_late)
        if may_return(view, service, now.wall) and (
            fault := find_fault(view, service, traffic.outcomes, now)
        ):
            return mark_failed(service, fault.cause, fault.detail, is_late=True)
        return None

    async def reconcile() -> Result:
        view, now = store.view(), Moment(clock.wall(), clock.monotonic(), since)
        watched = [
            row
            for row in view.services
            if row.update_status is not None
            if is_routed(view, row)
            or may_return(view, row, now.wall)
            or (is_paused_by_failure(row) and may_recover(view, row, now.wall))
        ]
        for service in watched:
            if (changed := judge(view, service, now)) is not None:
                try:
                    await store.update(partial(_store_verdict, judged=service, changed=changed))
                except SwarmError as error:
                    log.warning("update_not_judged", service_id=service.id, error=error.message)
        return CHECK_SECONDS + len(watched) * _SECONDS_PER_SERVICE if watched else IDLE

    retry = Retry("error_rates_not_judged", CHECK_SECONDS)
    loop = Reconciler(reconcile, retry, pause_seconds=CHECK_SECONDS)
    await loop.run(store.watch(Service, ProxySettings, Task))


def _store_verdict(tx: Transaction, judged: Service, changed: Service) -> None:
    """Store nothing if the service has changed meanwhile; it is judged again."""
    if tx.services.get(judged.id) != judged:
        return
    stored = tx.update(changed)
    if judged.reverting_version == judged.spec_version:
        try:
            check_services(tx, [(judged, stored)])
        except DeniedError as error:  # Others have taken the old version's share of a quota.
            log.warning("version_kept", service_id=judged.id, error=error.message)
            tx.update(replace(judged, version=stored.version, reverting_version=0))
