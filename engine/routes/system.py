"""The routes /_ping, /version, /info and /system/df: the daemon and its node."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import get_args

import msgspec
from aiohttp import web

from engine.convert import older
from engine.convert.common import Json
from engine.convert.image import image_summary_to_json
from engine.convert.info import info_to_json, ping_swarm_header, version_to_json
from engine.convert.volume import volume_usage_to_json
from engine.fairness.admission import run_in_thread
from engine.gate.nodes import node_resource
from engine.gate.rights import state_of
from engine.gate.route import Consistency, Route
from engine.gate.targets import (
    DAEMON,
    listed,
)
from engine.gate.visibility import visibility_of
from engine.http.requests import (
    CLOCK,
    STREAMS,
    api_version_of,
    backend_of,
    daemon_of,
    flag,
    image_backend_of,
    json_response,
)
from engine.http.versions import Version
from engine.images.imageaccess import visible_images
from engine.interfaces.backend import Backend, NodeInfo
from gotext.timestamps import nanoseconds
from proto.errors import InvalidError
from proto.ids import ContainerID
from proto.objects import NodeRole
from worker.files import tree
from worker.images.api import Image
from worker.volume.record import Volume
lazy from engine.convert.diskusage import (
    DiskUse,
    Kind,
    build_cache_usage,
    containers_usage,
    disk_usage_to_json,
    images_usage,
    volumes_usage,
)


async def ping(request: web.Request) -> web.StreamResponse:
    """Answer that the daemon is running, with its node's state in the headers."""
    facts = backend_of(request).facts()
    return web.Response(
        text="OK" if request.method == "GET" else None,
        content_type="text/plain",
        headers={
            "Swarm": ping_swarm_header(facts.swarm),
            "Builder-Version": "2",
            "Cache-Control": "no-cache, no-store, must-revalidate",
            "Pragma": "no-cache",
        },
    )


async def version(request: web.Request) -> web.StreamResponse:
    """Describe the server's version."""
    return json_response(version_to_json(backend_of(request).facts()))


async def info(request: web.Request) -> web.StreamResponse:
    """Describe the node."""
    now_ns = nanoseconds(request.app[CLOCK].wall())
    streams = request.app[STREAMS]
    facts = backend_of(request).facts()
    if not visibility_of(request).is_complete:
        facts = _visible_facts(request, facts)
    members = info_to_json(facts, now_ns=now_ns, listener_count=streams.count)
    return json_response(older.info(members, api_version_of(request)))


def _visible_facts(request: web.Request, facts: NodeInfo) -> NodeInfo:
    """Count only what the caller may see, and leave out the warnings, which may name anything."""
    from engine.routes.containers.containers import visible_containers  # noqa: PLC0415 -- late
    from engine.routes.images.images import image_resource  # noqa: PLC0415 -- late

    view, visibility = state_of(request), visibility_of(request)
    states = Counter(container.state for container in visible_containers(request))
    nodes = [] if view is None else list(visibility.rows(view.nodes, node_resource))
    managers = sum(node.role is NodeRole.MANAGER for node in nodes)
    return msgspec.structs.replace(
        facts,
        containers_running=states["running"],
        containers_paused=states["paused"],
        containers_stopped=states.total() - states["running"] - states["paused"],
        images=len(
            list(visibility.rows(image_backend_of(request).images.images(), image_resource))
        ),
        swarm=msgspec.structs.replace(facts.swarm, nodes=len(nodes), managers=managers),
        warnings=(),
    )


async def disk_usage(request: web.Request) -> web.StreamResponse:
    """Return how much disk space each kind of object takes, or only those of `type`."""
    from engine.routes.containers.containers import described, visible_containers  # noqa: PLC0415 -- late
    from engine.routes.images.build import own_cache_records  # noqa: PLC0415 -- late
    from engine.routes.images.images import image_resource  # noqa: PLC0415 -- late
    from engine.routes.volumes import volume_resource  # noqa: PLC0415 -- late

    backend, version = daemon_of(request), api_version_of(request)
    kinds = _kinds_of(request, version)
    found: dict[Kind, DiskUse] = {}
    visibility = visibility_of(request)
    if "image" in kinds:
        layers = backend.images.layer_bytes()
        shown = list(visibility.rows(visible_images(request).images(), image_resource))
        if not visibility.is_complete:
            layers = {i: layers.get(i, 0) for image in shown for i in image.diff_ids}
        images = [
            older.image_summary(image, version) for image in _images_of(backend, shown, layers)
        ]
        found["image"] = images_usage(images, sum(layers.values()))
    if "container" in kinds:
        now = request.app[CLOCK].wall()
        containers = await described(backend, visible_containers(request), now=now, has_sizes=True)
        found["container"] = containers_usage(
            [older.container_summary(container, version) for container in containers]
        )
    if "volume" in kinds:
        in_use = backend.volumes_in_use()
        volumes = visibility.rows(
            await run_in_thread(request, backend.volumes.all), volume_resource
        )
        found["volume"] = volumes_usage(
            await run_in_thread(request, partial(_volumes_of, volumes, in_use))
        )
    if "build-cache" in kinds:
        found["build-cache"] = build_cache_usage(await own_cache_records(request))
    is_verbose = flag(request, "verbose")
    return json_response(disk_usage_to_json(found, version, is_verbose=is_verbose))


def _kinds_of(request: web.Request, version: Version) -> tuple[Kind, ...]:
    """Return the kinds of objects that a client has asked for, which older ones cannot choose."""
    every: tuple[Kind, ...] = get_args(Kind)
    given = request.query.getall("type", ())
    if version < (1, 42) or not given:
        return every
    for kind in given:
        if kind not in every:
            raise InvalidError(f"unknown object type: {kind}: use {', '.join(every)}")
    return tuple(kind for kind in every if kind in given)


def _images_of(backend: Backend, images: Sequence[Image], layers: Mapping[str, int]) -> list[Json]:
    from engine.routes.containers.containers import users_of_images  # noqa: PLC0415 -- late

    users = users_of_images(backend)
    owners = Counter(diff_id for image in images for diff_id in set(image.diff_ids))
    return [
        image_summary_to_json(
            image,
            containers=users[image.id],
            shared_bytes=sum(layers.get(i, 0) for i in set(image.diff_ids) if owners[i] > 1),
        )
        for image in images
    ]


def _volumes_of(
    volumes: Iterable[Volume], in_use: Mapping[str, Sequence[ContainerID]]
) -> list[Json]:
    return [
        volume_usage_to_json(
            volume,
            size_bytes=tree.size_bytes(volume.mountpoint),
            users=len(in_use.get(volume.name, ())),
        )
        for volume in volumes
    ]


ROUTES = (
    Route("HEAD", "/_ping", ping, "system.ping", DAEMON, consistency=Consistency.LOCAL),
    Route("GET", "/_ping", ping, "system.ping", DAEMON, consistency=Consistency.LOCAL),
    Route("GET", "/version", version, "system.version", DAEMON, consistency=Consistency.LOCAL),
    Route("GET", "/info", info, "system.info", DAEMON, consistency=Consistency.LOCAL),
    Route(
        "GET",
        "/system/df",
        disk_usage,
        "system.df",
        listed("daemon"),
        consistency=Consistency.LOCAL,
        has_values=True,
    ),
)
