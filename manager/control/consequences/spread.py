"""Finds the services that would newly have to choose between their spread and their data. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.control.consequences.change import Change
from manager.control.consequences.mounts import has_data
from manager.store.volumes.resolve import ServiceVolumes
from proto.objects import Service
from proto.services.consequences import Consequence, Grade, Harm
from proto.states import TaskState
from proto.volumes.hostpaths import (
    HOME_LABEL,
    asks_for_spread,
    count_replicas,
    list_tied_paths,
    unpin,
)
from scheduler import suits

_EACH_NODE = (
    "for storage on each node, set max_replicas_per_node (--replicas-max-per-node) or a spread "
    "preference"
)


def find_lost_spread(change: Change) -> Iterator[Consequence]:
    """Yield the replicas that would gather on one node, or leave their data for a host port."""
    for old, new in () if change.is_rollback else change.list_updated():
        name, task = new.spec.name, unpin(new.spec).task
        if count_replicas(new.spec) <= 1 or not task.container.mounts:
            continue
        if sum(suits(task, node) for node in change.after.nodes) <= 1:
            continue
        if source := _find_gathering(change, old, new):
            text = (
                f"service {name}: its replicas run on several nodes, and would gather on one to "
                f"share {source}: to share it, constrain them to one node; {_EACH_NODE}"
            )
            yield Consequence(Harm.STOP_TASKS, Grade.REFUSAL, text, name)
        elif source := _find_parting(change, old, new):
            text = (
                f"service {name}: a port of mode host puts its replicas on different nodes, and "
                f"only one has the data in {source}: publish the port through the routing mesh; "
                f"{_EACH_NODE}"
            )
            yield Consequence(Harm.LEAVE_DATA, Grade.REFUSAL, text, name)


def _find_gathering(change: Change, old: Service, new: Service) -> str:
    tasks = change.before.tasks.find("service_id", old.id)
    nodes = {t.node_id for t in tasks if t.node_id and t.desired_state <= TaskState.RUNNING}
    if len(nodes) <= 1 or count_replicas(old.spec) <= 1 or _list_shared(change, old, is_new=False):
        return ""
    return min(_list_shared(change, new, is_new=True), default="")


def _find_parting(change: Change, old: Service, new: Service) -> str:
    placement = new.spec.task.placement
    if placement.max_replicas_per_node or placement.spread_preferences:
        return ""
    if not asks_for_spread(new.spec):
        return ""
    shared = _list_shared(change, old, is_new=False)
    shared &= {mount.source for mount in new.spec.task.container.mounts}
    mounts = (mount for mount in old.spec.task.container.mounts if mount.source in shared)
    return next((m.source for m in mounts if has_data(change.before, old, m)), "")


def _list_shared(change: Change, service: Service, *, is_new: bool) -> set[str]:
    """Return the volumes and paths for which all replicas of a service run on one node."""
    volumes = ServiceVolumes(change.after if is_new else change.before, service)
    paths = list_tied_paths(service.spec) if HOME_LABEL in service.spec.labels else set()
    return paths | (volumes.shared_names if volumes.is_together else set())
