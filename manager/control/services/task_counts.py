"""Remembers the counts of services' tasks while no task and no node changes. Pure.

Counting visits every task of the cluster for each `service ls`, and clients repeat that request.
"""

from __future__ import annotations

from manager.control.specs.service_changes import ServiceStatus, status_of
from manager.store.tables import View
from proto.ids import ServiceID
from proto.objects import ReplicatedMode, Service

_KEPT_MAX = 10_000


class TaskCounts:
    """The statuses of replicated services with all their tasks; others depend on more tables."""

    def __init__(self) -> None:
        """Start without any."""
        self._tasks: object = None
        self._nodes: object = None
        self._kept: dict[ServiceID, tuple[Service, ServiceStatus]] = {}

    def count(self, view: View, service: Service) -> ServiceStatus:
        """Return what `status_of` does."""
        is_same = view.tasks is self._tasks and view.nodes is self._nodes
        if not is_same or len(self._kept) > _KEPT_MAX:
            self._tasks, self._nodes, self._kept = view.tasks, view.nodes, {}
        kept = self._kept.get(service.id)
        if kept is not None and kept[0] is service:
            return kept[1]
        status = status_of(view, service)
        is_plain = isinstance(service.spec.mode, ReplicatedMode) and not service.is_one_off
        if is_plain and status.running_tasks >= status.desired_tasks:
            self._kept[service.id] = (service, status)
        return status
