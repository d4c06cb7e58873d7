"""Asks nodes about the volumes of services that a caller with fewer rights is about to change.

The leader can then refuse a template whose tasks the nodes would reject. The nodes still decide, so
one that does not answer blocks nothing. Their answers are not shown to the caller.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from functools import partial
from urllib.parse import quote

import msgspec
from aiohttp import web

from disk import jobthread
from engine.http.requests import backend_of, volume_backend_of
from engine.nodes.resources.sending import NODES_AT_ONCE_MAX, fetched, gathered
from manager.access.actions import HOST_ACCESS
from manager.access.caller import caller_of
from manager.access.rights import ADMINISTRATOR, Rights
from manager.control.specs.authorization import volume_names
from manager.store.volumes.locations import list_data_nodes
from proto.access.collections import ROOT, is_within_any
from proto.errors import SwarmError
from proto.ids import NodeID
from proto.objects import Node, NodeState, Service, ownership_of
from proto.states import TaskState
from worker.volume.record import Volume


class _WireVolume(msgspec.Struct, rename="pascal"):
    driver: str
    options: dict[str, str] | None = None
    collection: str = ROOT


async def look_up_volumes(request: web.Request, services: Iterable[Service]) -> None:
    """Fill in `Caller.volumes` for the services that a request may change."""
    view = backend_of(request).control().view()
    caller = caller_of(view)
    if caller is None:
        return
    wanted: dict[NodeID, set[str]] = {}
    for service in services:
        names = {name for name in volume_names(service.spec.task) if "{{" not in name}
        if names and _has_fewer_rights(caller.rights, service):
            tasks = view.tasks.find("service_id", service.id)
            used = {task.node_id for task in tasks if task.desired_state <= TaskState.RUNNING}
            for node_id in used.union(list_data_nodes(view, service)):
                wanted.setdefault(node_id, set()).update(names)

    async def ask(node: Node) -> None:
        for name in sorted(wanted[node.id]):
            with contextlib.suppress(SwarmError):  # The volume need not exist yet.
                caller.volumes[node.id, name] = (await _inspect(request, node, name)).access

    nodes = filter(None, map(view.nodes.get, sorted(wanted)))
    ready = [node for node in nodes if node.status.state is NodeState.READY]
    await gathered(ready[:NODES_AT_ONCE_MAX], ask)


def _has_fewer_rights(rights: Rights, service: Service) -> bool:
    """Tell whether a caller may update a service, but not use all volumes that its author could."""
    old, usable = ownership_of(service.spec.task), rights.collections("volume.use")
    if not rights.allows("service.update", old.collection):
        return False
    loses_host = old.has_host_access and not rights.allows(HOST_ACCESS, old.collection)
    return loses_host or not all(is_within_any(path, usable) for path in old.volumes)


async def _inspect(request: web.Request, node: Node, name: str) -> Volume:
    backend = volume_backend_of(request)
    if node.id == backend.node_id:
        return await jobthread.begin(partial(backend.volumes.find, name))
    target = f"/volumes/{quote(name, safe='')}"
    found = await fetched(request, node, target, _WireVolume, rights=ADMINISTRATOR)
    return Volume(
        name=name, driver=found.driver, options=found.options or {}, collection=found.collection
    )
