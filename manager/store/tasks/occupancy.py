"""What tasks take of their nodes, and which of them would make room for more important ones."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from manager.store.git_sources import find_preview_of, has_previews
from manager.store.tables import View
from proto.access.collections import ROOT
from proto.ids import NodeID, ServiceID
from proto.objects import RestartCondition, ServiceSpec, Task, ownership_of, spec_version_id
from proto.parsing.names import task_name
from proto.services.choices import DRAIN_DELAY, PREEMPTION, PRIORITY
from proto.states import TaskState
from scheduler import Needs, Resident, Residents, Usage, needs_of
from scheduler.eviction import PREVIEW_PRIORITY, RankedResidents


def most_important_first(view: View, services: Iterable[ServiceID]) -> list[ServiceID]:
    """Sort services by their priority, so that free room goes to the most important one.

    Removed services come first, since they give room. Equal ones stay in their order.
    """
    return sorted(services, key=lambda service_id: -priority_in(view, service_id))


def priority_in(view: View, service_id: ServiceID) -> int:
    """Return the priority of a service; that of a removed one is above all others."""
    service = view.services.get(service_id)
    return _rank(view, service.spec) if service is not None else PRIORITY.most + 1


def _rank(view: View, spec: ServiceSpec) -> int:
    return PREVIEW_PRIORITY if find_preview_of(view, spec) else PRIORITY.of(spec.labels)


def needs_in(view: View, task: Task) -> Needs:
    """Return what a task takes of its node, by the version of the spec that it was made from."""
    row = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
    return needs_of(row.spec) if row is not None else Needs()


def usage_in(view: View, checkpoint: Callable[[], None]) -> Usage:
    """Count what all tasks take of their nodes; `checkpoint` is called again and again."""
    usage = Usage((), partial(needs_in, view))
    for task in view.tasks:
        checkpoint()
        usage.apply(None, task)
    return usage


def residents_in(view: View) -> Residents | None:
    """Return the tasks of each node, if the cluster allows preemption or has previews."""
    labels = view.cluster.spec.labels if view.cluster is not None else {}
    preempts = PREEMPTION.of(labels) == "true"
    if not preempts and not has_previews(view):
        return None
    return RankedResidents(partial(_residents, view, preempts=preempts), partial(_rank, view))


def _residents(view: View, node_id: NodeID, *, preempts: bool) -> Iterator[Resident]:
    for task in view.tasks.find("node_id", node_id):
        if not TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING and not task.has_claim:
            continue
        service = view.services.get(task.service_id)
        row = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
        labels = service.spec.labels if service is not None else {}
        name = service.spec.name if service is not None else task.service_id
        # Without restarts, a task that has lost its place is not started anywhere else.
        is_spared = row is None or row.spec.task.restart.condition is RestartCondition.NONE
        priority = PRIORITY.default if service is None else _rank(view, service.spec)
        yield Resident(
            task=task,
            name=task_name(name, task.slot, task.node_id),
            priority=priority,
            collection=ROOT if row is None else ownership_of(row.spec.task).collection,
            drain_seconds=DRAIN_DELAY.of(labels),
            is_spared=priority != PREVIEW_PRIORITY and (is_spared or not preempts),
        )
