"""The routes /networks: the cluster's overlay networks, and each node's own bridge."""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import msgspec
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.consistency.repeats import is_gone, settle_removal
from engine.convert import older
from engine.convert.common import Json
from engine.convert.network import (
    SWARM_SCOPE,
    TaskPlace,
    bridge_to_json,
    network_to_json,
    node_network_to_json,
    own_network_to_json,
    service_place_to_json,
    status_to_json,
)
from engine.gate.local.lookup import (
    PUBLIC_NETWORK_IDS,
    known_container,
    known_own_network,
    knows,
    network_resource,
    new_collection,
)
from engine.gate.policy import PUBLIC, Resource
from engine.gate.rights import rights_of
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.targets import (
    Scope,
    Target,
    created,
    in_path,
    listed,
    whole,
)
from engine.gate.visibility import visibility_of
from engine.http.requests import (
    CALLER,
    CLOCK,
    RNG,
    api_version_of,
    attempt_of,
    backend_of,
    container_backend_of,
    flag,
    json_body,
    json_response,
    once_per_request,
    struct_of,
    to_the_end,
)
from engine.listing.filters import (
    NETWORK_FILTERS,
    NETWORK_PRUNE_FILTERS,
    Filters,
    parse_filters,
    select_networks,
    until_of,
)
from engine.listing.journal import JOURNAL
from engine.listing.lists import list_response
from engine.listing.names import select_by_name
from engine.listing.reports import Removed, with_report
from engine.nodes.forwarding.ownnetworks import (
    creates_own,
    is_alone,
    is_own,
    network_spec_in,
    prunes_own,
    removes_own,
    standalone_of,
)
from engine.routes.containers.containers import (
    check_entry,
    found_container,
    lookup_container,
    visible_containers,
)
from engine.schema.exceptions import LOCAL_SCOPE
from manager.control.networks import check_network_spec, note_on
from overlay.macvlan.parents import MODES
from proto.access.collections import ROOT
from proto.errors import (
    ConflictError,
    DeniedError,
    InvalidError,
    NotFoundError,
    UnavailableError,
)
from proto.ids import NetworkID
from proto.objects import GWBRIDGE_NAME, NODE_NETWORKS, OVERLAY, PREDEFINED_NETWORKS, Network
from proto.parsing.names import check_own_network_name
from proto.states import TaskState
from worker.network.addressing import BRIDGE_NAME, endpoints_of, place_request
from worker.standalone.netchecks import warning_of
from worker.standalone.networks import BRIDGE_ID
from worker.task.summary import ContainerSummary

if TYPE_CHECKING:
    from manager.control import Control

_PREDEFINED = frozenset({BRIDGE_NAME, GWBRIDGE_NAME, *NODE_NETWORKS})


def list_local_networks(request: web.Request, *, has_containers: bool = False) -> list[Json]:
    """Return the networks that belong to this node alone, as JSON."""
    backend = container_backend_of(request)
    bridge = backend.node_networks.bridge()
    containers = backend.containers() if has_containers else ()
    own = [
        node_network_to_json(network, LOCAL_SCOPE, containers) for network in NODE_NETWORKS.values()
    ]
    standalone = standalone_of(request)
    if standalone is not None:
        found = standalone.summaries()
        networks = (standalone.networks.bridge(), *standalone.networks.all())
        own += [own_network_to_json(network, found) for network in networks]
    if bridge is None:
        return own
    # The network's ID has the form of Docker's IDs, and is always the same on this node.
    text = f"{GWBRIDGE_NAME} {backend.node_id}"
    return [bridge_to_json(bridge, hashlib.sha256(text.encode()).hexdigest()), *own]


def _cluster_networks(request: web.Request) -> list[Json]:
    """Return the cluster's networks as JSON; on a worker only those with a container here."""
    backend = container_backend_of(request)
    networks: Sequence[Network]
    try:
        networks = backend.control().networks.all()
    except UnavailableError:
        networks = backend.node_networks.here()
    return [network_to_json(network) for network in networks]


def _in_use(request: web.Request) -> set[str]:
    """Return the IDs of the networks in use; of the cluster's on a worker, those with a container.

    The node's own networks are those of single containers.
    """
    backend, standalone = container_backend_of(request), standalone_of(request)
    found = () if standalone is None else standalone.summaries()
    own = {place.network_id for one in found for place in one.memberships}
    try:
        networks = backend.control().networks
    except UnavailableError:
        here = {row.id for row in backend.node_networks.here()}
        return own | here.intersection(backend.node_networks.map_places())
    return own | ({one.id for one in networks.all()} - {one.id for one in networks.unused()})


def describe_resource(network: Json) -> Resource:
    """Describe a network for the policy, given its JSON."""
    collection = PUBLIC if network["Id"] in PUBLIC_NETWORK_IDS else network.get("Collection", ROOT)
    labels = network.get("Labels") or {}
    return Resource("network", network["Id"], network["Name"], labels, collection)


def _cluster_network(request: web.Request, name: str) -> Network:
    """Find a network of the cluster; a worker knows only those with a container here."""
    backend = container_backend_of(request)
    try:
        return backend.control().networks.get(name)
    except UnavailableError:
        named = [
            network
            for network in backend.node_networks.here()
            if name in {network.id, network.spec.name}
        ]
        if not named:
            raise NotFoundError("network", name, f"network {name} not found") from None
        return named[0]


def _local_network(request: web.Request, name: str) -> Json | None:
    """Find the network of this node that a request to inspect one names."""
    if request.query.get("scope", "") not in {"", LOCAL_SCOPE}:
        return None
    networks = list_local_networks(request, has_containers=name in NODE_NETWORKS)
    matching = (n for n in networks if name == n["Name"] or n["Id"].startswith(name))
    return next((n for n in matching if knows(request, describe_resource(n))), None)


async def lookup_cluster_network(request: web.Request, name: str) -> Resource:
    """Find a network of the cluster for the gate."""
    return network_resource(PREDEFINED_NETWORKS.get(name) or _cluster_network(request, name))


async def _lookup_inspected(request: web.Request, name: str) -> Resource:
    local = _local_network(request, name)
    return (
        await lookup_cluster_network(request, name) if local is None else describe_resource(local)
    )


async def _lookup_changed(request: web.Request, name: str) -> Resource:
    own = _own_network(request, name)
    return await lookup_cluster_network(request, name) if own is None else network_resource(own)


def _own_network(request: web.Request, name: str) -> Network | None:
    return None if standalone_of(request) is None else known_own_network(request, name)


def _shown_containers(request: web.Request) -> set[str]:
    """Return the IDs of the containers that a restricted caller may see."""
    if visibility_of(request).is_complete:
        return set()
    return {container.id for container in visible_containers(request)}


def _without_hidden(request: web.Request, network: Json, shown: set[str] | None = None) -> Json:
    """Leave out the containers and services of a network that the caller may not see."""
    visibility = visibility_of(request)
    if not visibility.is_complete:
        shown = _shown_containers(request) if shown is None else shown
        network["Containers"] = {
            container_id: place
            for container_id, place in (network.get("Containers") or {}).items()
            if container_id in shown
        }
        if network["Id"] in PUBLIC_NETWORK_IDS:
            network.pop("Status", None)  # It counts the containers of others.
        network.pop("Peers", None)
        for name in list(network.get("Services", ())):
            if not visibility.shows(Resource("service", name=name)):
                del network["Services"][name]
    return network


async def list_all(request: web.Request) -> web.StreamResponse:
    """List networks."""
    filters = parse_filters(request.query.get("filters", ""), NETWORK_FILTERS)
    found = [*list_local_networks(request), *_cluster_networks(request)]
    visible = visibility_of(request).rows(found, describe_resource)
    named = await select_by_name(request, filters, visible, lambda network: (network["Name"],))
    selected = select_networks(list(named), filters, _in_use(request))
    version, shown = api_version_of(request), _shown_containers(request)
    return await list_response(
        request,
        selected,
        lambda part: [
            older.network_summary(_without_hidden(request, network, shown), version)
            for network in part
        ],
    )


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe a network, with this node's containers on it."""
    name = request.match_info["name"]
    scope = request.query.get("scope", "")
    standalone = standalone_of(request)
    if standalone is not None and name in {BRIDGE_NAME, BRIDGE_ID} and scope != SWARM_SCOPE:
        await standalone.networks.create_default()  # Scripts read its gateway on a new node.
    local = _local_network(request, name)
    if local is not None:
        return json_response(_without_hidden(request, local | _own_status(request, local["Id"])))
    if scope == SWARM_SCOPE and name in PREDEFINED_NETWORKS:
        return json_response(node_network_to_json(PREDEFINED_NETWORKS[name], SWARM_SCOPE))
    if scope not in {"", SWARM_SCOPE}:
        raise NotFoundError("network", name, f"network {name} not found")
    backend, found = container_backend_of(request), _cluster_network(request, name)
    members = network_to_json(found, backend.node_networks.map_places().get(found.id, ()))
    if backend.is_manager and (peers := backend.control().networks.peers(found)):
        members["Peers"] = [{"Name": node.name, "IP": node.status.addr} for node in peers]
    if flag(request, "verbose") and backend.is_manager:
        members["Services"] = _services_on(backend.control(), found)
    if _has_status(request) and backend.is_manager:
        addresses = backend.control().networks.addresses_on(found)
        members["Status"] = status_to_json(found.subnets, addresses)
    return json_response(_without_hidden(request, members))


def _has_status(request: web.Request) -> bool:
    """Tell whether this version of the API counts the addresses of a network."""
    return api_version_of(request) >= (1, 52)


def _own_status(request: web.Request, network_id: str) -> Json:
    """Return the member `Status` of a network for the node's own containers; {} for others.

    Who has the addresses of the bridge for tasks is not known here.
    """
    standalone = standalone_of(request)
    if standalone is None or not _has_status(request):
        return {}
    networks = (standalone.networks.bridge(), *standalone.networks.all())
    found = next((one for one in networks if one.id == network_id), None)
    if found is None:
        return {}
    places = [one for each in standalone.summaries() for one in each.memberships]
    addresses = [
        text
        for place in places
        if place.network_id == network_id
        for text in (place.address, place.address6)
    ]
    return {"Status": status_to_json(found.subnets, addresses)}


def _services_on(control: Control, network: Network) -> Json:
    """Describe the services on a network, by name, with the running tasks of all nodes."""
    nodes = {node.id: node.status.addr for node in control.nodes.all()}
    return {
        service.spec.name: service_place_to_json(
            service,
            network.id,
            [
                TaskPlace(task, control.tasks.name(task), nodes.get(task.node_id, ""))
                for task in control.tasks.of(service.id)
                if task.status.state is TaskState.RUNNING
            ],
        )
        for service in control.networks.users(network)
    }


async def check(request: web.Request) -> web.StreamResponse:
    """Refuse a spec that no network of a cluster could have. Docker has no such route."""
    check_network_spec(await network_spec_in(request))
    return web.Response()


async def create(request: web.Request) -> web.StreamResponse:
    """Create a network: of the cluster with the driver overlay, of this node with `bridge`."""
    spec = await network_spec_in(request)
    standalone = standalone_of(request)
    if is_own(spec) and standalone is not None:
        if spec.name in _PREDEFINED:
            raise DeniedError(f"operation is not permitted on predefined {spec.name} network")
        check_own_network_name(spec.name)
        own_id = NetworkID(f"{request.app[RNG].getrandbits(256):064x}")
        collection, avoided = new_collection(request, "network.create", spec.labels), []
        if not rights_of(request).is_admin:
            from engine.gate.local.admission import admit_network  # noqa: PLC0415 -- only with users

            avoided = admit_network(request, spec, collection)
        creation = standalone.networks.create(spec, own_id, collection=collection, avoided=avoided)
        await to_the_end(request, creation)
        request.app[JOURNAL].network_changed("create", standalone.networks.find(own_id))
        return json_response({"Id": own_id, "Warning": warning_of(spec)}, 201)
    if spec.driver != OVERLAY and is_alone(request):
        raise NotFoundError(
            "plugin",
            spec.driver,
            f'plugin "{spec.driver}" not found: the available network drivers are '
            f"{', '.join(sorted({BRIDGE_NAME, *MODES}))}, and overlay in a swarm",
        )
    networks = backend_of(request).control().networks
    network_id = await networks.create(spec, network_id=attempt_of(request).object_id)
    return json_response({"Id": network_id, "Warning": note_on(spec)}, 201)


def refuse_predefined(name: str) -> None:
    """Refuse to remove a network that every node has."""
    if name in _PREDEFINED:
        raise DeniedError(f"{name} is a pre-defined network and cannot be removed")


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove a network that is not in use."""
    name = request.match_info["name"]
    refuse_predefined(name)
    if (found := _own_network(request, name)) is not None:
        await to_the_end(
            request, container_backend_of(request).standalone.networks.remove(found.id)
        )
        request.app[JOURNAL].network_changed("destroy", found)
        return web.Response(status=204)
    if is_alone(request):
        raise NotFoundError("network", name, f"network {name} not found")
    networks = backend_of(request).control().networks
    try:
        await networks.remove(name)
    except NotFoundError:
        if not attempt_of(request).is_repeat:
            raise
        settle_removal(is_committed=is_gone(networks.get, name))
    return web.Response(status=204)


class _ConnectRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """A container that is to join or leave a network."""

    container: str
    endpoint_config: object = None


@once_per_request
async def _connection_in(request: web.Request) -> _ConnectRequest:
    body = older.body_of("connect", await json_body(request), api_version_of(request))
    return struct_of(body, _ConnectRequest)


async def connect(request: web.Request) -> web.StreamResponse:
    """Let a single container join or leave a network."""
    backend, name = container_backend_of(request), request.match_info["name"]
    asked = await _connection_in(request)
    container = known_container(request, asked.container)
    if container.task_id:
        raise ConflictError(
            f"container {container.name} belongs to a task: change the networks of its service"
        )
    if request.match_info["verb"] == "connect":
        settings, pinned = asked.endpoint_config, None
        if not rights_of(request).is_admin:
            from engine.gate.local.admission import admit_endpoint  # noqa: PLC0415 -- only with users

            name, pinned = admit_endpoint(request, container, name, settings)
        place = place_request(name, settings)
        work = backend.standalone.connect(container.id, place, settings, pinned)
    else:
        work = backend.standalone.disconnect(container.id, _joined_as(request, container, name))
    await to_the_end(request, work)
    now = found_container(backend, container.id)
    if now.is_up:
        journal = request.app[JOURNAL]
        journal.memberships_changed(
            container.id, container.memberships, now.memberships, container.collection
        )
    return web.Response()


def _joined_as(request: web.Request, container: ContainerSummary, name: str) -> str:
    """Return what a container calls a network: a user's has the ID of one of the cluster."""
    joined = {} if container.spec is None else endpoints_of(container.spec)
    if name not in joined:
        with contextlib.suppress(NotFoundError, InvalidError):
            if (network_id := _cluster_network(request, name).id) in joined:
                return network_id
    return name


async def prune(request: web.Request) -> web.StreamResponse:
    """Remove the networks that are not in use, except the one for published ports."""
    filters = parse_filters(request.query.get("filters", ""), NETWORK_PRUNE_FILTERS)
    return await with_report(request, lambda tell: _prune(request, filters, tell))


async def prune_own(request: web.Request) -> web.StreamResponse:
    """Remove this node's own networks that are not in use, and none of the cluster's."""
    filters = parse_filters(request.query.get("filters", ""), NETWORK_PRUNE_FILTERS)
    return await with_report(request, lambda tell: _prune(request, filters, tell, is_own=True))


async def _prune(
    request: web.Request, filters: Filters, tell: Removed, *, is_own: bool = False
) -> Json:
    removed, rights = [], rights_of(request)
    until = until_of(filters, request.app[CLOCK].wall())
    standalone = standalone_of(request)
    # Another manager that forwards this means the cluster's networks only.
    if standalone is not None and (is_own or CALLER not in request):
        used = {place.network_id for one in standalone.summaries() for place in one.memberships}
        for own in standalone.networks.all():
            is_old = until is None or own.created_at < until
            is_free = is_old and own.id not in used and not own.spec.is_config_only
            is_free = is_free and rights.allows("network.prune", own.collection)
            if is_free and select_networks([own_network_to_json(own)], filters, frozenset()):
                await standalone.networks.remove(own.id)
                request.app[JOURNAL].network_changed("destroy", own)
                removed.append(own.spec.name)
                tell(own.spec.name)
    if is_own:
        return {"NetworksDeleted": removed or None}
    try:
        networks = backend_of(request).control().networks
    except UnavailableError:
        if standalone is None:
            raise
        return {"NetworksDeleted": removed or None}
    for network in networks.unused():
        is_old = until is None or network.created_at < until
        is_allowed = rights.allows("network.prune", network.collection)
        if (
            is_old
            and is_allowed
            and select_networks([network_to_json(network)], filters, frozenset())
        ):
            await networks.remove(network.id)
            removed.append(network.spec.name)
            tell(network.spec.name)
    return {"NetworksDeleted": removed or None}


_JOINED = in_path("network", "name", _lookup_changed, pins=False)
_JOINING = Target(
    "container",
    Scope.EXISTING,
    lambda _request, asked: (asked.container,) if asked else (),
    lookup_container,
)


ROUTES = (
    Route(
        "GET",
        "/networks",
        list_all,
        "network.list",
        listed("network"),
        consistency=Consistency.FRESH,
        aliases=("/networks/",),
    ),
    Route(
        "POST",
        "/networks/create",
        create,
        "network.create",
        created("network"),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        is_local=creates_own,
        body=Body(network_spec_in),
    ),
    Route(
        "POST",
        "/checks/v1/network",
        check,
        "network.validate",
        created("network"),
        body=Body(network_spec_in),
        is_audited=False,
        doc=Doc(
            "Validate the body of `POST /networks/create`; create nothing.", request=dict[str, Any]
        ),
    ),
    Route(
        "POST",
        "/networks/prune",
        prune,
        "network.prune",
        whole("network"),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        is_local=prunes_own,
    ),
    Route(
        "POST",
        "/networks/v1/prune",
        prune_own,
        "network.prune",
        whole("network"),
        reaches_nodes=True,
        doc=Doc(
            "Remove the unused networks that belong to one node, not to the cluster.",
            query={"filters": "As for `POST /networks/prune`."},
            response=dict[str, Any],
        ),
    ),
    Route(
        "POST",
        "/networks/{name}/{verb:connect}",
        connect,
        "network.connect",
        _JOINED,
        related=(msgspec.structs.replace(_JOINING, check=check_entry),),
        body=Body(_connection_in),
        audit_details=lambda _request, asked: {"container": asked.container},
    ),
    Route(
        "POST",
        "/networks/{name}/{verb:disconnect}",
        connect,
        "network.disconnect",
        _JOINED,
        related=(_JOINING,),
        body=Body(_connection_in),
        audit_details=lambda _request, asked: {"container": asked.container},
    ),
    Route(
        "GET",
        "/networks/{name}",
        inspect,
        "network.inspect",
        in_path("network", "name", _lookup_inspected, pins=False),
        consistency=Consistency.FRESH,
    ),
    Route(
        "DELETE",
        "/networks/{name}",
        remove,
        "network.remove",
        _JOINED,
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        is_local=removes_own,
    ),
)
