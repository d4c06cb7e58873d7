"""Asks nodes for the paths that services write to, and ties a service to the node with its data."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from manager.control.specs.together import find_untied_node, needs_tie, tie_service
from manager.controllers.context import Context
from manager.controllers.volumes.inventory import NODES_AT_ONCE_MAX, REFRESH_SECONDS_MAX, can_report
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, IDLE, Result
from proto.channel.messages import Failed
from proto.channel.sockets import Channel
from proto.errors import RuntimeFailedError, UnavailableError
from proto.ids import ServiceID
from proto.objects import Node, Service, Task
from proto.system.waiting import until_first
from proto.text import printable
from proto.volumes.hostpaths import PATHS_MAX, PathReport, PathState, list_tied_paths
from worker.inventory.messages import PathList, ProbePaths

if TYPE_CHECKING:
    from manager.controllers.host import VolumeLinks

_DECODER: msgspec.json.Decoder[PathList | Failed] = msgspec.json.Decoder(PathList | Failed)
_PAUSE_SECONDS = 0.5
_RECHECK_SECONDS = 5.0
_SHARED_RECHECK_SECONDS = 300.0


async def ask_paths(links: VolumeLinks, node: Node, question: ProbePaths) -> dict[str, PathReport]:
    """Return what a node has at some paths.

    Raises:
        SwarmError, OSError: it has failed, or does not respond in time.
    """
    try:
        async with asyncio.timeout(REFRESH_SECONDS_MAX), links.connect(node.id) as own:
            channel = Channel(own, _DECODER, f"node {node.name}")
            await channel.send(question)
            answer = await channel.receive()
    except TimeoutError:
        raise UnavailableError(f"node {node.name} does not respond") from None
    if isinstance(answer, Failed):
        raise RuntimeFailedError(printable(answer.message, 300))
    return answer.paths


async def keep_paths(context: Context) -> None:
    """Watch the paths of the services that are not tied to a node yet, until cancelled."""
    store, links = context.manager.store, context.services.volume_links()

    async def check(service_id: ServiceID) -> Result:
        service = (view := store.view()).services.get(service_id)
        if service is None or (node := view.nodes.get(find_untied_node(view, service))) is None:
            return DONE
        if not can_report(node):
            return _PAUSE_SECONDS
        paths = tuple(sorted(list_tied_paths(service.spec))[:PATHS_MAX])
        found = await ask_paths(links, node, ProbePaths(paths))
        if needs_tie(service.spec, found):
            await store.update(partial(tie_service, service_id=service_id, node_id=node.id))
        is_shared = all(report.state is PathState.SHARED for report in found.values())
        return _SHARED_RECHECK_SECONDS if is_shared else _RECHECK_SECONDS

    async def reconcile() -> Result:
        view = store.view()
        places = ((s, find_untied_node(view, s)) for s in view.services.find("untied", True))
        services.set_keys({s.id: (s.spec_version, node_id) for s, node_id in places if node_id})
        return IDLE

    retry = Retry("paths_not_listed", _PAUSE_SECONDS, _RECHECK_SECONDS, "info")
    services = WorkQueue(check, retry, runs_max=NODES_AT_ONCE_MAX)
    loop = Reconciler(reconcile, retry, pause_seconds=_PAUSE_SECONDS)
    await until_first(loop.run(store.watch(Service, Task)), services.run())
