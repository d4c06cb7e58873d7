"""Brings the cluster's table of volumes up to date before a request is decided by it."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from aiohttp import web

from engine.http.requests import backend_of, volume_backend_of
from manager.controllers.volumes.inventory import update_volumes
from manager.store import View
from manager.store.volumes import rows
from manager.store.volumes.anonymous import list_own
from manager.store.volumes.moves import list_moves
from manager.store.volumes.replicated.rows import find_volume, list_kept_names
from proto.ids import NodeID, ServiceID
from proto.objects import (
    LocalVolume,
    ReplicatedMode,
    Service,
    ServiceSpec,
    VolumeContent,
    is_global,
)
from proto.states import TaskState

ASKED_NODES_MAX = 64
"""In a larger cluster, only the nodes that are known to have a name are asked for it."""
_SLOTS_MAX = 100


async def refresh_for_specs(
    request: web.Request, specs: Iterable[ServiceSpec], changed: Iterable[Service]
) -> None:
    """Ask for the volumes that specs may take, and the anonymous ones of services that change."""
    view = backend_of(request).control().view()
    specs = list(specs)
    names = {name for spec in specs for name in _list_new_names(view, spec)}
    names.update(name for spec in specs for name in _list_left_empty(view, spec))
    nodes = set[NodeID]()
    for service in changed:
        nodes |= _list_anonymous_nodes(view, service)
        # One that is still empty may be dropped, replaced or left behind without a question.
        bound = rows.list_bindings(view, service) if _may_leave_volumes(service, specs) else ()
        names.update(row.name for row, _ in bound if row.content is not VolumeContent.DATA)
    await refresh_names(request, names, nodes)


def _list_left_empty(view: View, spec: ServiceSpec) -> set[str]:
    """Return the volumes of a new service's predecessors that may have data without a report."""
    if view.services.count("name", spec.name):
        return set()
    left = view.table(LocalVolume).find("service", spec.name)
    return {row.name for row in left if row.content is not VolumeContent.DATA}


def _may_leave_volumes(service: Service, specs: Iterable[ServiceSpec]) -> bool:
    """Tell whether a change may take a service from a volume; without its spec, any change may."""
    task = service.spec.task
    if any(mount.is_unwritten for mount in task.container.mounts) or list_own(service.spec):
        return True
    new = next((spec.task for spec in specs if spec.name == service.spec.name), None)
    if new is None or new.placement.constraints != task.placement.constraints:
        return True
    return not {m.source for m in task.container.mounts} <= {m.source for m in new.container.mounts}


async def refresh_names(
    request: web.Request, names: Collection[str], node_ids: Collection[NodeID] = ()
) -> None:
    """Ask for the volumes with some names, and on `node_ids` for the anonymous ones."""
    view = backend_of(request).control().view()
    asked = {*node_ids, *(row.node_id for name in names for row in rows.list_named(view, name))}
    if names and len(view.nodes) <= ASKED_NODES_MAX:
        asked.update(node.id for node in view.nodes)
    if asked:
        nodes = filter(None, map(view.nodes.get, sorted(asked)[:ASKED_NODES_MAX]))
        links = volume_backend_of(request).volume_links
        await update_volumes(links, nodes, names)


async def finish_moves(request: web.Request, view: View) -> None:
    """Have the nodes that are up move their volumes now. The leader's loop sees to the others."""
    moving = sorted(view.table(LocalVolume).keys("moving"))
    if names := {move.name for node_id in moving for move in list_moves(view, node_id)}:
        links = volume_backend_of(request).volume_links
        await update_volumes(links, filter(None, map(view.nodes.get, moving)), names)


def _list_new_names(view: View, spec: ServiceSpec) -> set[str]:
    """Return the names for which a spec may get another volume than its service has."""
    service = next(view.services.find("name", spec.name), None)
    sources = frozenset() if is_global(spec.mode) else list_kept_names(spec.task)
    old = None if service is None else service.spec
    if old is not None and (old.mode, old.task.placement) == (spec.mode, spec.task.placement):
        sources -= list_kept_names(old.task)
    slots = min(spec.mode.replicas, _SLOTS_MAX) if isinstance(spec.mode, ReplicatedMode) else 1
    names = {
        rows.expand_for_slot(source, spec, service.id if service else ServiceID(""), slot + 1)
        for source in sources
        for slot in range(slots)
    }
    return {name for name in names if name and find_volume(view, name) is None}


def _list_anonymous_nodes(view: View, service: Service) -> set[NodeID]:
    mounts = service.spec.task.container.mounts
    if any(mount.type == "volume" and not mount.source for mount in mounts) or any(
        row.target for row, _ in rows.list_bindings(view, service)
    ):
        tasks = view.tasks.find("service_id", service.id)
        return {task.node_id for task in tasks if task.status.state is TaskState.RUNNING}
    return set()
