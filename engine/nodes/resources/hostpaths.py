"""Asks the nodes for the absolute paths that a project writes to, and has missing ones created."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable

import msgspec
import structlog
from aiohttp import web

from engine.http.requests import backend_of, volume_backend_of
from engine.nodes.resources.inventory import ASKED_NODES_MAX
from manager.access.actions import HOST_ACCESS
from manager.access.caller import rights_in
from manager.control.deployments.request import Deployment
from manager.control.stacks.variables import find_collection
from manager.controllers.volumes.inventory import REFRESH_SECONDS_MAX, can_report
from proto.channel.messages import Failed
from proto.channel.sockets import Channel
from proto.errors import RuntimeFailedError, SwarmError, reason_of
from proto.ids import NodeID
from proto.objects import Node
from proto.text import printable
from proto.volumes.hostpaths import PATHS_MAX, PathReport, list_paths
from worker.inventory.messages import PathList, ProbePaths

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_DECODER: msgspec.json.Decoder[PathList | Failed] = msgspec.json.Decoder(PathList | Failed)


async def add_paths(request: web.Request, deployment: Deployment) -> Deployment:
    """Return a deployment with what the nodes have at its paths, if its author may know that."""
    view = backend_of(request).control().view()
    specs = (wanted.spec for wanted in deployment.services)
    paths = sorted({path for spec in specs for path in list_paths(spec, only_written=True)})
    collection = find_collection(view, deployment.stack) or "/"
    if not paths or not rights_in(view).allows(HOST_ACCESS, collection):
        return deployment
    reports: dict[NodeID, dict[str, PathReport]] = {}
    turns = asyncio.Semaphore(ASKED_NODES_MAX)

    async def ask(node: Node) -> None:
        try:
            async with turns:
                reports[node.id] = await _ask(request, node, ProbePaths(tuple(paths[:PATHS_MAX])))
        except (SwarmError, OSError) as error:  # The deployment says that the node is silent.
            log.info("paths_not_listed", node_id=node.id, reason=reason_of(error))

    await asyncio.gather(*map(ask, filter(can_report, view.nodes)))
    return msgspec.structs.replace(deployment, paths=reports)


async def create_paths(
    request: web.Request, missing: Iterable[tuple[NodeID, Collection[str]]]
) -> None:
    """Create folders on nodes, for a deployment that has passed its dry run.

    Raises:
        SwarmError: a node has failed; the stack is not changed then.
    """
    for node_id, paths in missing:
        if (node := backend_of(request).control().view().nodes.get(node_id)) is not None:
            try:
                await _ask(request, node, ProbePaths(tuple(paths), creates=True))
            except (SwarmError, OSError) as error:
                raise RuntimeFailedError(
                    f"cannot create {printable(min(paths), 300)} on node {node.name}: "
                    f"{reason_of(error)}"
                ) from error


async def _ask(request: web.Request, node: Node, question: ProbePaths) -> dict[str, PathReport]:
    links = volume_backend_of(request).volume_links
    async with asyncio.timeout(REFRESH_SECONDS_MAX), links.connect(node.id) as own:
        channel = Channel(own, _DECODER, f"node {node.name}")
        await channel.send(question)
        answer = await channel.receive()
    if isinstance(answer, Failed):
        raise RuntimeFailedError(printable(answer.message, 300))
    return answer.paths
