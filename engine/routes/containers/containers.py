"""The routes /containers/json and /containers/{name}/json: the containers of this node's tasks.

They come from the node's agent, so workers show them, too.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec
from aiohttp import web

from engine.convert import older
from engine.convert.common import Json
from engine.convert.container import container_to_json
from engine.convert.container_summary import (
    endpoint_to_json,
    membership_to_json,
    predefined_endpoints,
    summary_to_json,
    task_endpoint_to_json,
)
from engine.gate.local.lookup import container_resource, known_container
from engine.gate.policy import Resource
from engine.gate.rights import rights_of
from engine.gate.route import Consistency, Place, Route, on_any_node
from engine.gate.targets import (
    in_path,
    listed,
)
from engine.gate.visibility import visibility_of
from engine.http.requests import (
    CLOCK,
    api_version_of,
    container_backend_of,
    daemon_of,
    flag,
    json_response,
)
from engine.http.terminals.commands import COMMANDS
from engine.images.imageaccess import visible_images
from engine.interfaces.backend import Backend, ContainerBackend, VolumeBackend
from engine.listing.filters import CONTAINER_FILTERS, Filters, parse_filters, select_containers
from engine.listing.lists import buffer_list
from engine.listing.names import select_by_name
from proto.errors import InvalidError, NotFoundError, RuntimeFailedError, UnavailableError
from proto.ids import ContainerID, ImageID
from worker.network.addressing import main_mac
from worker.task.summary import ContainerSummary


async def list_all(request: web.Request) -> web.StreamResponse:
    """List containers, the newest first; those that are not running only on request."""
    backend = daemon_of(request)
    known = older.container_filters(CONTAINER_FILTERS, api_version_of(request))
    filters = parse_filters(request.query.get("filters", ""), known)
    limit = _limit_of(request)
    found = visible_containers(request)
    if not (flag(request, "all") or limit or "status" in filters):
        found = [one for one in found if one.is_up]
    if "network" in filters:
        wanted, networks = set(filters["network"]), _networks_by_container(backend, found)
        found = [one for one in found if wanted & _names_of(networks.get(one.id, {}))]
    named = await select_by_name(request, filters, found, lambda one: (one.name, f"/{one.name}"))
    found = select_containers(named, filters, _descendants(request, filters))[: limit or None]
    now, version = request.app[CLOCK].wall(), api_version_of(request)
    convert = await _prepare_converter(backend, found, now=now, has_sizes=flag(request, "size"))
    # One body, since `engine.nodes.resources` joins it with the lists of other nodes.
    return await buffer_list(
        request, found, lambda part: [older.container_summary(convert(c), version) for c in part]
    )


async def described(
    backend: Backend, containers: Sequence[ContainerSummary], *, now: float, has_sizes: bool
) -> list[Json]:
    """Convert containers to JSON, if asked with the size of what each wrote into its own layer."""
    convert = await _prepare_converter(backend, containers, now=now, has_sizes=has_sizes)
    return list(map(convert, containers))


async def _prepare_converter(
    backend: Backend, containers: Sequence[ContainerSummary], *, now: float, has_sizes: bool
) -> Callable[[ContainerSummary], Json]:
    networks = _networks_by_container(backend, containers)
    has_ipv6 = backend.facts().has_ipv6
    sizes = await _sizes(backend, containers) if has_sizes else None
    paths: dict[str, str] = {}

    def convert(container: ContainerSummary) -> Json:
        members = summary_to_json(container, networks.get(container.id), now=now, has_ipv6=has_ipv6)
        _add_volume_paths(backend, members["Mounts"], paths)
        return members if sizes is None else {**members, **sizes[container.id]}

    return convert


def _add_volume_paths(
    backend: VolumeBackend, mounts: Iterable[Json], paths: dict[str, str]
) -> None:
    """Set the source of each mounted volume; `paths` keeps those that were looked up."""
    for mount in mounts:
        if mount["Type"] != "volume":
            continue
        if mount["Name"] not in paths:
            paths[mount["Name"]] = ""
            # A volume of a plugin is created at the first start, and a record may be damaged.
            with contextlib.suppress(NotFoundError, RuntimeFailedError):
                paths[mount["Name"]] = backend.volumes.inspect(mount["Name"]).path
        mount["Source"] = paths[mount["Name"]]


async def _sizes(
    backend: Backend, containers: Iterable[ContainerSummary]
) -> dict[ContainerID, Json]:
    """Return the sizes of containers: what each has written, and that with its image."""
    own = await asyncio.to_thread(backend.container_bytes)
    images = {one.id: one.size_bytes for one in backend.images.images()}
    return {
        one.id: {
            "SizeRw": own.get(one.id, 0),
            "SizeRootFs": own.get(one.id, 0) + images.get(one.image_id, 0),
        }
        for one in containers
    }


def _networks_by_container(
    backend: ContainerBackend, containers: Iterable[ContainerSummary]
) -> Mapping[ContainerID, Mapping[str, Json]]:
    """Return the places of containers on networks, by the networks' names."""
    wanted = {container.id: container for container in containers}
    found: dict[ContainerID, dict[str, Json]] = {
        container.id: {
            place.name: membership_to_json(place, container.id) for place in container.memberships
        }
        for container in wanted.values()
        if container.memberships
    }
    try:
        here, bridge = backend.node_networks.here(), backend.node_networks.bridge()
    except UnavailableError:
        return found  # The node is about to take over its networks; its containers can be listed.
    members = backend.node_networks.map_places()
    for network in here:
        for place in members.get(network.id, ()):
            container = wanted.get(place.container_id)
            if container is None:
                continue
            places = found.setdefault(container.id, {})
            if container.task_id:
                places[network.spec.name] = task_endpoint_to_json(container, network, place)
            else:
                asked = places.get(network.spec.name, {})
                places[network.spec.name] = asked | endpoint_to_json(place, network)
    for container_id, name, endpoint in predefined_endpoints(wanted.values(), bridge):
        found.setdefault(container_id, {})[name] = endpoint
    return found


def _names_of(places: Mapping[str, Json]) -> set[str]:
    """Return what the filter `network` may call a container's networks."""
    return {text for name, place in places.items() for text in (name, place["NetworkID"])}


def _limit_of(request: web.Request) -> int:
    """Read the largest number of containers to list; 0 or a negative number means no limit."""
    text = request.query.get("limit", "")
    try:
        return max(0, int(text or "0"))
    except ValueError:
        raise InvalidError(f"invalid limit {text!r}: use a number of containers") from None


def _descendants(request: web.Request, filters: Filters) -> frozenset[ImageID]:
    """Return the images in the filter `ancestor`, and the images that were built on them."""
    store = visible_images(request)
    images = store.images()
    found: set[ImageID] = set()
    for ref in filters.get("ancestor", ()):
        try:
            ancestor = store.resolve(ref)
        except NotFoundError:
            continue  # As in the Engine, an unknown image matches no container.
        layers = ancestor.diff_ids
        found |= {one.id for one in images if layers and one.diff_ids[: len(layers)] == layers}
        found.add(ancestor.id)
    return frozenset(found)


def containers_of(backend: ContainerBackend) -> list[ContainerSummary]:
    """Return this node's containers, the newest first."""
    return sorted(backend.containers(), key=lambda one: (-one.created_at, one.id))


def visible_containers(request: web.Request) -> list[ContainerSummary]:
    """Return this node's containers that the caller may see, the newest first."""
    return list(
        visibility_of(request).rows(
            containers_of(container_backend_of(request)), container_resource
        )
    )


async def lookup_container(request: web.Request, reference: str) -> Resource:
    """Find a container of this node for the gate."""
    try:
        return container_resource(known_container(request, reference))
    except NotFoundError:
        hidden = container_backend_of(request).container(reference.removeprefix("/"))
        if hidden is None:
            raise
        return container_resource(hidden)  # The gate hides it, and tells the audit log why.


async def check_entry(request: web.Request, container: Resource, _body: object = None) -> None:
    """Deny a user who starts, changes or enters a container that has access to the host."""
    if not rights_of(request).is_admin:
        from engine.gate.local import hostaccess  # noqa: PLC0415 -- only with users

        await hostaccess.check_entry(request, container)


def users_of_images(backend: Backend) -> Counter[ImageID]:
    """Count the containers of each image that is in use."""
    users = Counter(one.image_id for one in backend.containers())
    # Some containers are not listed while the daemon starts, and use their images all the same.
    return users | Counter(dict.fromkeys(backend.images_in_use(), 1))


def found_container(backend: ContainerBackend, name: str) -> ContainerSummary:
    """Return the container with a name, an ID or the beginning of one.

    Raises:
        InvalidError: several containers have IDs that begin with it.
        NotFoundError: this node has no such container.
    """
    wanted = name.removeprefix("/")
    exact = backend.container(wanted)
    if exact is not None:
        return exact
    matching = [one for one in containers_of(backend) if wanted and one.id.startswith(wanted)]
    if len(matching) > 1:
        raise InvalidError(f"Multiple IDs found with provided prefix: {wanted}")
    if not matching:
        raise NotFoundError("container", wanted, f"No such container: {wanted}")
    return matching[0]


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe a container."""
    backend = daemon_of(request)
    container = found_container(backend, request.match_info["name"])
    if container.state == "running":
        backend.expect_command()  # This is what `docker exec` asks first.
    config = backend.container_config(container.id)
    if config is None and container.task_id:
        raise NotFoundError("container", container.id, f"No such container: {container.id}")
    networks = _networks_by_container(backend, [container]).get(container.id, {})
    directory = backend.container_directory(container.id)
    facts = backend.facts()
    answer = container_to_json(
        container,
        config,
        networks,
        directory,
        cgroup_version=facts.cgroup_version,
        runtime=facts.default_runtime,
        has_ipv6=facts.has_ipv6,
        apparmor_profile=facts.apparmor_profile,
    )
    answer["ExecIDs"] = request.app[COMMANDS].running_in(container.id) or None
    _add_volume_paths(backend, answer["Mounts"], {})
    if flag(request, "size"):
        answer |= (await _sizes(backend, [container]))[container.id]
    mac = "" if container.spec is None else main_mac(container.spec)
    return json_response(older.container(answer, api_version_of(request), mac))


CONTAINER = in_path("container", "name", lookup_container)
ENTERED = msgspec.structs.replace(CONTAINER, check=check_entry)
"""A container that a request starts or changes, or to whose processes or mounts it gives access."""


ROUTES = on_any_node(
    Route(
        "GET",
        "/containers/json",
        list_all,
        "container.list",
        listed("container"),
        consistency=Consistency.LOCAL,
        has_values=True,
    ),
    Route(
        "GET",
        "/containers/{name:.+}/json",
        inspect,
        "container.inspect",
        CONTAINER,
        place=Place.TASK_NODE,
        consistency=Consistency.LOCAL,
        has_values=True,
    ),
)
