"""The shell of the autoscaler: on the leader, it measures services and stores their replicas.

What tasks use is in the leader's memory alone (`proto.monitoring.usage`), and only a changed number
of replicas is written.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

import msgspec
import structlog

from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.store import Store, Transaction, View
from proto.clock import Clock
from proto.errors import InvalidError
from proto.ids import ServiceID
from proto.monitoring.usage import MEASURED_SECONDS, LatestUsage
from proto.objects import ReplicatedMode, Service, ServiceSpec, Task
from proto.routing.outcomes import RATE_SECONDS
from proto.services.autoscaling import scaling_rule
from proto.states import TaskState
lazy from manager.orchestrator.scaling.autoscaling import ScalingWindow, Verdict, share_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

AUTOSCALED = ("autoscaled", True)
"""The index of services that have a rule, and its only key."""
IDLE_SECONDS = 0.5
"""Without such a service, changes of others wake the autoscaler no more often than this."""


class Autoscaler:
    """Scales the services that have a rule, while this manager leads."""

    def __init__(
        self, store: Store, usage: LatestUsage, verdicts: dict[ServiceID, str], clock: Clock
    ) -> None:
        """Keep the newest usage; the reason of each last decision is put into `verdicts`."""
        self._store = store
        self._usage = usage
        self._verdicts = verdicts
        self._clock = clock
        self._windows: dict[ServiceID, ScalingWindow] = {}
        self._is_idle = True

    async def run(self) -> None:
        """Work until cancelled; without a service that has a rule, only wait for one."""
        loop = Reconciler(
            self._reconcile,
            Retry("services_not_scaled", MEASURED_SECONDS),
            pause_seconds=min(IDLE_SECONDS, MEASURED_SECONDS),
            is_relevant=lambda _: self._is_idle,  # Measurements are evenly spaced.
        )
        await loop.run(self._store.watch(Service))

    async def _reconcile(self) -> Result:
        self._is_idle = not self._store.view().services.count(*AUTOSCALED)
        if self._is_idle:
            self._windows.clear()
            self._verdicts.clear()
            return IDLE
        await self._measure()
        return MEASURED_SECONDS

    async def _measure(self) -> None:
        view, now = self._store.view(), self._clock.monotonic()
        self._usage.forget_stale(now)
        found = list(view.services.find(*AUTOSCALED))
        for gone in self._windows.keys() - {service.id for service in found}:
            del self._windows[gone]
            self._verdicts.pop(gone, None)
        for service in found:
            try:
                verdict = self._judge(view, service, now)
            except InvalidError as error:
                # The label is older than its meaning. Other services are scaled all the same.
                self._verdicts[service.id] = error.message
                continue
            if verdict is None:
                continue
            self._verdicts[service.id] = verdict.reason
            if verdict.replicas != _replicas(service):
                await self._store.update(partial(_scale, service=service, verdict=verdict))
                log.info(
                    "service_scaled",
                    service_id=service.id,
                    replicas=verdict.replicas,
                    reason=verdict.reason,
                )

    def _judge(self, view: View, service: Service, now: float) -> Verdict | None:
        """Return the decision about a service; None if it is stopped, or cannot be scaled."""
        rule, replicas = scaling_rule(service.spec.labels), _replicas(service)
        if rule is None or not replicas:
            return None
        window = self._windows.get(service.id)
        if window is None or window.rule != rule:
            window = self._windows[service.id] = ScalingWindow(rule)
        shares: list[float | None] = []
        tasks, resources = list(_running(view, service)), service.spec.task.resources
        load = 0.0
        if rule.requests and tasks:
            # The proxies spread requests evenly, so a task that has just started has its part too.
            versions = self._usage.traffic.by_version(service.id, RATE_SECONDS, now)
            served = sum(sums.requests for version, sums in versions.items() if version)
            load = served / RATE_SECONDS / len(tasks) / rule.requests
        for task in tasks:
            usage = self._usage.of(task.id, now)
            shares.append(None if usage is None else max(share_of(usage, rule, resources), load))
        return window.judge(replicas, shares, now)


def _replicas(service: Service) -> int:
    mode = service.spec.mode
    return mode.replicas if isinstance(mode, ReplicatedMode) else 0


def _running(view: View, service: Service) -> Iterator[Task]:
    for task in view.tasks.find("service_id", service.id):
        if task.desired_state is TaskState.RUNNING and task.status.state is TaskState.RUNNING:
            yield task


def _scale(tx: Transaction, service: Service, verdict: Verdict) -> None:
    """Store another number of replicas, also for a rollback, unless the service has changed."""
    stored = tx.services.get(service.id)
    if stored is None or stored.spec != service.spec:
        return
    previous = stored.previous_spec
    tx.update(
        msgspec.structs.replace(
            stored,
            spec=_with_replicas(stored.spec, verdict.replicas),
            previous_spec=None if previous is None else _with_replicas(previous, verdict.replicas),
        )
    )


def _with_replicas(spec: ServiceSpec, replicas: int) -> ServiceSpec:
    return msgspec.structs.replace(spec, mode=ReplicatedMode(replicas=replicas))
