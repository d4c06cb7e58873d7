"""Names the users' services that depend on one worker, for `swarm doctor`. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache

from msgspec.structs import replace

from manager.doctor.cluster import names_of
from manager.store import View
from manager.store.volumes.replicated.rows import list_data_names
from proto.ids import NodeID
from proto.monitoring.checks import Check, some_of
from proto.objects import NodeRole, Ownership, ReplicatedMode, Service, TaskSpec
from scheduler import eligible

_REMEDY = "Add a worker, or let them use the managers: swarm access update --schedule-on-managers."


def check_workers(view: View) -> Iterator[Check]:
    """Report services that have at most one node, only since their authors may use no manager."""
    nodes = list(view.nodes)
    managers = [node for node in nodes if node.role is NodeRole.MANAGER]
    if view.access_settings.schedules_on_managers or len(managers) == len(nodes):
        return

    @cache
    def list_permitted(ownership: Ownership) -> list[NodeID]:
        return eligible(TaskSpec(ownership=ownership), nodes)

    names: dict[tuple[NodeID, ...], list[str]] = {}
    for service in filter(_has_replicas, view.services):
        task = service.spec.task
        is_confined = task.ownership is not None and len(list_permitted(task.ownership)) <= 1
        # A service with a local volume depends on one node in any case.
        if is_confined and not list_data_names(view, task):
            fitting = eligible(task, nodes)
            if set(eligible(replace(task, ownership=None), managers)).difference(fitting):
                names.setdefault(tuple(fitting), []).append(service.spec.name)
    for node_ids, found in sorted(names.items()):
        shown = some_of(sorted(found))
        if node_ids:
            what = f"These users' services may run only on this node, and fail with it: {shown}."
            yield Check(
                "node", "warning", what, _REMEDY, names_of(n for n in nodes if n.id in node_ids)
            )
        else:
            what = f"No worker is available for these users' services: {shown}."
            yield Check("node", "failure", what, _REMEDY)


def _has_replicas(service: Service) -> bool:
    mode = service.spec.mode
    return isinstance(mode, ReplicatedMode) and mode.replicas > 0
