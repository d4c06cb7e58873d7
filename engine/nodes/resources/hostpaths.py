"""Asks the nodes for the absolute paths that services write to, and has missing ones created."""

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
from manager.controllers.volumes.inventory import can_report
from manager.controllers.volumes.paths import ask_paths
from proto.errors import RuntimeFailedError, SwarmError, reason_of
from proto.ids import NodeID
from proto.objects import Node, ServiceSpec
from proto.text import printable
from proto.volumes.hostpaths import PATHS_MAX, PathReport, PathReports, list_tied_paths
from worker.inventory.messages import ProbePaths

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


async def add_paths(request: web.Request, deployment: Deployment) -> Deployment:
    """Return a deployment with what the nodes have at its paths."""
    collection = find_collection(backend_of(request).control().view(), deployment.stack) or "/"
    specs = (wanted.spec for wanted in deployment.services)
    return msgspec.structs.replace(deployment, paths=await read_paths(request, specs, collection))


async def read_paths(
    request: web.Request, specs: Iterable[ServiceSpec], collection: str
) -> PathReports | None:
    """Return what the nodes have at the paths of some specs, if their author may know that."""
    view = backend_of(request).control().view()
    paths = sorted({path for spec in specs for path in list_tied_paths(spec)})
    if not paths or not rights_in(view).allows(HOST_ACCESS, collection):
        return None
    links = volume_backend_of(request).volume_links
    reports: dict[NodeID, dict[str, PathReport]] = {}
    turns = asyncio.Semaphore(ASKED_NODES_MAX)

    async def ask(node: Node) -> None:
        try:
            async with turns:
                reports[node.id] = await ask_paths(
                    links, node, ProbePaths(tuple(paths[:PATHS_MAX]))
                )
        except (SwarmError, OSError) as error:  # The deployment says that the node is silent.
            log.info("paths_not_listed", node_id=node.id, reason=reason_of(error))

    await asyncio.gather(*map(ask, filter(can_report, view.nodes)))
    return reports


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
                await ask_paths(
                    volume_backend_of(request).volume_links,
                    node,
                    ProbePaths(tuple(paths), creates=True),
                )
            except (SwarmError, OSError) as error:
                raise RuntimeFailedError(
                    f"cannot create {printable(min(paths), 300)} on node {node.name}: "
                    f"{reason_of(error)}"
                ) from error
