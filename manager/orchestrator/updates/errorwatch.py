"""On the leader, stores what requests and time show of an update; the updater then acts on it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import structlog
from msgspec.structs import replace

from manager.health.judge import is_paused_by_failure
from manager.health.probation import (
    PROBATION_SECONDS,
    Moment,
    clears,
    find_creation,
    find_fault,
    is_untried,
    lacks_dependency,
)
from manager.orchestrator.rollout import is_active, is_first_batch_observed
from manager.orchestrator.updates.aftermath import end_pause, mark_failed, may_recover, may_return
from manager.orchestrator.updates.errorrates import (
    closed_port,
    error_rise,
    explain_silence,
    fails_alone,
)
from manager.orchestrator.updates.verdict import find_end_of_excuses
from manager.proxy.reports import read_outcome
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Store, Transaction, View
from proto.clock import Clock
from proto.errors import DeniedError, SwarmError
from proto.levels import FEATURE_LEVEL
from proto.objects import ProxySettings, Service, Task, UpdateCause, spec_version_id
from proto.routing.traffic import TrafficLog
from proto.system.storedtimes import has_elapsed
lazy from manager.access.quotas import check_services

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


CHECK_SECONDS = 0.5
_SECONDS_PER_SERVICE = 0.002


async def watch_error_rates(store: Store, traffic: TrafficLog, clock: Clock) -> None:
    """Judge the services during their updates, probations and pauses, until cancelled."""

    async def write(service: Service, change: Callable[[Transaction], None]) -> None:
        try:
            await store.update(change)
        except SwarmError as error:
            log.warning("update_not_judged", service_id=service.id, error=error.message)

    async def reconcile() -> Result:
        view, now = store.view(), Moment(clock.wall(), clock.monotonic())
        watched = [row for row in view.services if _is_watched(view, row, now.wall)]
        for service in watched:
            if (changed := _judge(view, service, traffic, now)) is not None:
                await write(service, partial(_store_verdict, judged=service, changed=changed))
            elif _awaits_answer(view, service, now.wall) and clears(
                service, read_outcome(traffic, service, now.monotonic)
            ):
                await write(service, partial(_store_cleared, service=service))
        return CHECK_SECONDS + len(watched) * _SECONDS_PER_SERVICE if watched else IDLE

    retry = Retry("error_rates_not_judged", CHECK_SECONDS)
    loop = Reconciler(reconcile, retry, pause_seconds=CHECK_SECONDS)
    await loop.run(store.watch(Service, ProxySettings, Task))


def _is_routed(view: View, service: Service) -> bool:
    has_proxy = len(view.table(ProxySettings)) > 0
    return has_proxy and service.id in view.services.find_ids("routed", True)


def _is_watched(view: View, service: Service, now: float) -> bool:
    return (
        (is_active(service) and _is_routed(view, service))
        or may_return(view, service, now)
        or (is_paused_by_failure(service) and may_recover(view, service, now))
        or _awaits_answer(view, service, now)
    )


def _awaits_answer(view: View, service: Service, now: float) -> bool:
    """Tell whether the next leader would need to know that a version has answered."""
    if not _is_routed(view, service) or view.feature_level < FEATURE_LEVEL:
        return False
    status = service.update_status
    began = (status and status.completed_at) or find_creation(view, service)
    # The rollout of a whole deployment may end later than that of one service.
    return not has_elapsed(began, 2 * PROBATION_SECONDS, now) and is_untried(view, service)


def _judge(view: View, service: Service, traffic: TrafficLog, now: Moment) -> Service | None:
    if is_paused_by_failure(service):
        return end_pause(view, service, read_outcome(traffic, service, now.monotonic), now.wall)
    if is_active(service) and _is_routed(view, service):
        is_excused = (
            now.wall < find_end_of_excuses(service)
            and lacks_dependency(view, service, now.wall)
            and not fails_alone(service, traffic, now.monotonic)
        )
        if is_excused:
            traffic.outcomes.excuse(service.id)
        outcome = read_outcome(traffic, service, now.monotonic)
        if not is_excused and (
            reason := error_rise(service, traffic, now=now.monotonic, wall=now.wall)
            or closed_port(service, view.tasks.find("service_id", service.id))
            or explain_silence(service, outcome)
        ):
            # On a quiet site, the first requests may come only after the first batch.
            is_late = not outcome.has_answered and not is_first_batch_observed(service)
            is_late = is_late and may_return(view, service, now.wall)
            return mark_failed(service, UpdateCause.REQUESTS_FAILED, reason, is_late=is_late)
    if may_return(view, service, now.wall) and (
        fault := find_fault(view, service, traffic.outcomes, now)
    ):
        return mark_failed(service, fault.cause, fault.detail, is_late=True)
    return None


def _store_cleared(tx: Transaction, service: Service) -> None:
    row = tx.spec_versions.get(spec_version_id(service.id, service.spec_version))
    if row is not None:
        tx.update(replace(row, is_cleared=True))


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
