"""Keeps further services of users off a manager that has kept some at the first join. Pure."""

from __future__ import annotations

from manager.access.actions import SCHEDULE
from manager.access.caller import rights_in
from manager.access.rights import denial
from manager.store import View
from manager.store.volumes.first_join import list_sources_on
from manager.store.volumes.replicated.rows import list_local_names
from proto.objects import Node, ServiceSpec, TaskSpec, ownership_of
from scheduler.filters import is_only_kept, may_use_node


def check_kept_mounts(view: View, spec: ServiceSpec, former: ServiceSpec | None) -> None:
    """Deny a spec that would get onto a manager by a kept volume, or be parted from its data there.

    Raises:
        DeniedError: the message says how to move the volume.
    """
    service = next(view.services.find("name", former.name), None) if former else None
    for node in (node for node in view.nodes if node.kept_volumes):
        own = set() if service is None else list_sources_on(view, service, node)
        mounted = list_local_names(view, spec.task)
        was_kept = former is not None and is_only_kept(former.task, node)
        if is_only_kept(spec.task, node):
            names = set() if was_kept else set(_list_kept_mounts(spec.task, node)) - own
        else:
            names = own & mounted if was_kept and not may_use_node(spec.task, node) else set()
        if names and names <= set(spec.task.placement.constraints):
            raise denial(
                rights_in(view).name,
                SCHEDULE,
                f"the manager to which service {spec.name} is constrained: since the first worker "
                "joined, only the services that were there may stay",
            )
        if names:
            raise denial(
                rights_in(view).name,
                SCHEDULE,
                f"the manager with volume {min(names)}, which service {spec.name} mounts: since "
                "the first worker joined, only the services that were there may stay. First run "
                f"swarm volume migrate {min(names)} WORKER",
            )


def _list_kept_mounts(task: TaskSpec, node: Node) -> list[str]:
    collection = ownership_of(task).collection
    mounts = (mount.source for mount in task.container.mounts if mount.type == "volume")
    sources = (*mounts, *task.placement.constraints)
    return sorted(source for source in sources if (collection, source) in node.kept_volumes)
