"""The routes /uses/v1: what uses each object of a kind, and what the caller cannot do with it.

Nodes are asked with an administrator's rights, since hidden containers count too. `users.py` then
decides what the caller learns.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from aiohttp import web

from engine.convert.uses import WireHeldContainer, WireHeldVolume, WireHoldings
from engine.fairness.admission import run_in_thread
from engine.gate.local.lookup import PUBLIC_NETWORK_IDS
from engine.gate.nodes import node_resource
from engine.gate.policy import Resource
from engine.gate.visibility import visibility_of
from engine.http.requests import (
    backend_of,
    container_backend_of,
    flag,
    json_response,
    volume_backend_of,
)
from engine.listing.lists import buffer_list
from engine.nodes.forwarding.ownnetworks import standalone_of
from engine.nodes.resources.sending import UNREACHABLE_HEADER, fetched, gathered
from engine.routes.networks import describe_resource, list_local_networks, refuse_predefined
from engine.ui import users
from engine.ui.users import Holdings, Subject
from manager.access.rights import ADMINISTRATOR
from manager.store import View
from proto.objects import Config, Node, Secret
from worker.network.addressing import endpoints_of
from worker.task.summary import ContainerSummary

HOLDINGS_PATH = "/uses/v1/holdings"


def _list_networks(container: ContainerSummary) -> list[str]:
    """Include the cluster's networks on which a stopped container has no place now."""
    joined = {place.name: place.network_id for place in container.memberships}
    asked = endpoints_of(container.spec) if container.spec else ()
    return sorted({*joined.values(), *(name for name in asked if name not in joined)})


async def _read_holdings(request: web.Request, *, has_volumes: bool) -> WireHoldings:
    standalone, backend = standalone_of(request), volume_backend_of(request)
    containers = [
        WireHeldContainer(
            container.id,
            container.name,
            container.collection,
            container.image_id,
            _list_networks(container),
        )
        for container in (standalone.summaries() if standalone else ())
    ]
    if not has_volumes:
        return WireHoldings(containers)
    volumes, in_use = await run_in_thread(request, backend.volumes.all), backend.volumes_in_use()
    return WireHoldings(
        containers,
        [WireHeldVolume(v.name, v.collection, list(in_use.get(v.name, ()))) for v in volumes],
    )


async def list_holdings(request: web.Request) -> web.StreamResponse:
    """Return what this node's standalone containers use, and which containers hold its volumes."""
    visibility = visibility_of(request)
    held = await _read_holdings(request, has_volumes=flag(request, "volumes"))
    if not visibility.is_complete:
        held = users.filter_holdings(held, visibility.shows)
    return json_response(held)


async def _ask(
    request: web.Request, nodes: Iterable[Node], *, has_volumes: bool = False
) -> tuple[Holdings, list[str]]:
    """Return what nodes hold, and the IDs of those without an answer."""

    async def ask(node: Node) -> WireHoldings:
        if node.id == backend_of(request).node_id:
            return await _read_holdings(request, has_volumes=has_volumes)
        target = f"{HOLDINGS_PATH}?volumes={int(has_volumes)}"
        return await fetched(request, node, target, WireHoldings, rights=ADMINISTRATOR)

    return await gathered(nodes, ask)


def _get_view(request: web.Request) -> View:
    return backend_of(request).control().view()


def _list_visible_nodes(request: web.Request, node_id: str | None) -> list[Node]:
    """Return the nodes that the caller may see, or only the one with an ID."""
    nodes = (node for node in _get_view(request).nodes if node_id in {None, node.id})
    return list(visibility_of(request).rows(nodes, node_resource))


async def _respond(
    request: web.Request, list_all: Callable[[], Iterable[Subject]], silent: Sequence[str] = ()
) -> web.StreamResponse:
    """Describe the objects, or the one that the request names. `list_all` runs in a thread."""
    wanted, shows = request.query.get("id"), visibility_of(request).shows
    rows = await run_in_thread(
        request, lambda: [row for row in list_all() if wanted in {None, row.id}]
    )
    response = await buffer_list(
        request, rows, lambda part: [users.describe(row, shows) for row in part]
    )
    response.headers[UNREACHABLE_HEADER] = ",".join(k for k in silent if shows(Resource("node", k)))
    return response


async def _of_files(request: web.Request, kind: type[Secret | Config]) -> web.StreamResponse:
    view, shows = _get_view(request), visibility_of(request).shows
    has_update = "id" in request.query
    return await _respond(
        request, lambda: users.list_files(view, shows, kind, has_update=has_update)
    )


async def of_secrets(request: web.Request) -> web.StreamResponse:
    """Describe the use of secrets."""
    return await _of_files(request, Secret)


async def of_configs(request: web.Request) -> web.StreamResponse:
    """Describe the use of configs."""
    return await _of_files(request, Config)


def _list_own_networks(request: web.Request, view: View, holdings: Holdings) -> Iterator[Subject]:
    """Yield this node's networks. Who else is on a network that all users share stays unknown."""
    backend, visibility = container_backend_of(request), visibility_of(request)
    here = {key: held for key, held in holdings.items() if key == backend.node_id}
    containers = users.index_containers(here, lambda container: container.networks)
    standalone = standalone_of(request)
    own = {network.id: network for network in (standalone.networks.all() if standalone else ())}
    for network in visibility.rows(list_local_networks(request), describe_resource):
        key = network["Id"]
        services = map(users.name_service, view.services.find("network", key))
        found = [*containers.get(key, ()), *services]
        if key in PUBLIC_NETWORK_IDS:
            found = [user for user in found if visibility.shows(*user.resources)]
        checks: list[users.Check] = [partial(refuse_predefined, network["Name"])]
        if key in own:
            checks.append(users.require(view, "network.remove", own[key].collection))
            checks.append(partial(backend.standalone.networks.check_unused, own[key]))
        yield Subject(key, found, {"remove": checks})


async def of_networks(request: web.Request) -> web.StreamResponse:
    """Describe the use of the cluster's networks, and of this node's."""
    holdings, silent = await _ask(request, _get_view(request).nodes)
    view, shows = _get_view(request), visibility_of(request).shows
    own = list(_list_own_networks(request, view, holdings))
    return await _respond(
        request, lambda: (*own, *users.list_networks(view, shows, holdings)), silent
    )


async def of_volumes(request: web.Request) -> web.StreamResponse:
    """Describe the use of the replicated volumes, and of those of all nodes."""
    wanted = request.query.get("id")
    nodes = _list_visible_nodes(request, wanted and wanted.rpartition("/")[0])
    holdings, silent = await _ask(request, nodes, has_volumes=True)
    view, shows = _get_view(request), visibility_of(request).shows

    def list_all() -> Iterator[Subject]:
        yield from users.list_replicated_volumes(view, shows)
        for node in nodes:
            yield from users.list_local_volumes(view, shows, node, holdings.get(node.id))

    return await _respond(request, list_all, silent)


async def of_images(request: web.Request) -> web.StreamResponse:
    """Describe the use of the images in the cluster's store."""
    holdings, silent = await _ask(request, _get_view(request).nodes)
    view, shows = _get_view(request), visibility_of(request).shows
    return await _respond(request, lambda: users.list_images(view, shows, holdings), silent)


async def of_nodes(request: web.Request) -> web.StreamResponse:
    """Describe the use of nodes."""
    nodes = _list_visible_nodes(request, request.query.get("id"))
    holdings, silent = await _ask(request, nodes)
    view, refuse = _get_view(request), backend_of(request).control().nodes.refuse_manager
    rows = [
        users.describe_node(view, node, holdings.get(node.id), partial(refuse, view, node))
        for node in nodes
    ]
    return await _respond(request, lambda: rows, silent)
