"""The routes /volumes: the volumes of this node."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import msgspec
from aiohttp import web

from disk import jobthread
from engine.convert.common import Json
from engine.convert.volume import volume_to_json
from engine.fairness.admission import run_in_thread
from engine.gate.call import CALL
from engine.gate.local.lookup import container_resource, knows, new_collection
from engine.gate.policy import Resource
from engine.gate.rights import require_this_node, rights_of, state_of
from engine.gate.route import NODE_PARAMETER, Body, Consistency, Doc, Route, on_any_node
from engine.gate.targets import (
    SWARM,
    created,
    in_path,
    listed,
    whole,
)
from engine.gate.visibility import visibility_of
from engine.http.requests import (
    CLOCK,
    api_version_of,
    asked_of,
    daemon_of,
    flag,
    json_response,
    once_per_request,
    volume_backend_of,
)
from engine.listing.filters import (
    VOLUME_FILTERS,
    VOLUME_PRUNE_FILTERS,
    parse_filters,
    prunes_named,
    select_volumes,
)
from engine.listing.journal import JOURNAL
from engine.listing.names import select_by_name
from engine.listing.reports import with_report
from manager.access.backupcommands import require_backup_commands
from manager.access.places import asked_collection
from manager.store import View
from proto.access.collections import COLLECTION_LABEL, COLLECTION_PARAMETER, ROOT
from proto.errors import (
    InvalidError,
    NotFoundError,
    NotImplementedYetError,
    RuntimeFailedError,
)
from proto.objects import ReplicatedVolume
from proto.objects.replication import REPLICATED_DRIVER
from proto.services.choices import backup_labels_in
from proto.validation.fields import Field, check_fields
from proto.validation.mounts import check_backup_labels, check_volume_driver, check_volume_options
from proto.volumes.volumereports import NODE_PATH
from proto.world import draw_name
from worker.task.container import ANONYMOUS_LABEL
from worker.volume.access import may_mount, name_taken
from worker.volume.plugins import plugin_names
from worker.volume.record import LOCAL_DRIVER, Volume

# ruff: noqa: PLC0415 -- A cluster without users or replicated volumes loads none of their code.

_FIELDS = (
    Field("Driver", "Driver", check_volume_driver),
    Field("DriverOpts", "DriverOpts"),
    Field("Labels", "Labels"),
)


class _Wanted(msgspec.Struct, frozen=True):
    """The body of /volumes/create."""

    Name: str = ""
    Driver: str = ""
    DriverOpts: dict[str, str] | None = None
    Labels: dict[str, str] | None = None
    ClusterVolumeSpec: dict[str, msgspec.Raw] | None = None


@once_per_request
async def _wanted_in(request: web.Request) -> _Wanted:
    return await asked_of(request, _Wanted)


def volume_resource(volume: Volume) -> Resource:
    """Describe a volume for the policy; its name is its ID."""
    return Resource("volume", volume.name, volume.name, volume.labels, volume.collection)


def _find_cluster_state(request: web.Request) -> View | None:
    """Return the state for a request that concerns replicated volumes too: one for no node."""
    is_for_node = NODE_PARAMETER in request.query or request[CALL].mandate is not None
    return None if is_for_node else state_of(request)


def _find_replicated(request: web.Request, name: str) -> ReplicatedVolume | None:
    view = _find_cluster_state(request)
    if view is None:
        return None
    from manager.store.volumes.replicated.rows import find_volume

    return find_volume(view, name)


async def _lookup(request: web.Request, name: str) -> Resource:
    if (row := _find_replicated(request, name)) is not None:
        return Resource("volume", name, name, row.labels, row.collection)
    try:
        return volume_resource(await _found(request))
    except RuntimeFailedError:
        return Resource("volume", name, name, collection=ROOT)  # Its record is damaged.


async def list_all(request: web.Request) -> web.StreamResponse:
    """List volumes."""
    backend = volume_backend_of(request)
    filters = parse_filters(request.query.get("filters", ""), VOLUME_FILTERS)
    in_use = backend.volumes_in_use()
    if "dangling" in filters:  # Scripts remove what this lists.
        in_use = {**dict.fromkeys(await backend.list_bound_volumes() or (), ()), **in_use}

    # A plugin may not answer, or have thousands of volumes: nobody else waits for this thread.
    found, warnings = await run_in_thread(request, backend.volumes.listed, jobthread.begin)
    view, shared = _find_cluster_state(request), set[str]()
    if view is not None and len(view.table(ReplicatedVolume)):
        from engine.volumes.replication import volumes as replicated

        found, in_use, shared = replicated.add_replicated(view, found, in_use)
    visible = visibility_of(request).rows(found, volume_resource)
    named = await select_by_name(request, filters, visible, lambda volume: (volume.name,))

    def converted() -> Json:
        shown = [volume_to_json(volume) for volume in select_volumes(named, filters, in_use)]
        shown = [row | {"Scope": "global"} if row["Name"] in shared else row for row in shown]
        return {"Volumes": shown, "Warnings": list(warnings) or None}

    return json_response(await run_in_thread(request, converted))


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe a volume."""
    if _find_replicated(request, request.match_info["name"]) is not None:
        from engine.volumes.replication import volumes as replicated

        return await replicated.inspect(request)
    return json_response(volume_to_json(await _found(request)))


async def _found(request: web.Request) -> Volume:
    """Return the volume that a request names; plugins may have it without this node's doing.

    Raises:
        NotFoundError: there is none.
        RuntimeFailedError: its record is damaged.
    """
    volumes, name = volume_backend_of(request).volumes, request.match_info["name"]
    # A plugin may not answer: nobody else waits for this thread.
    return await jobthread.begin(partial(volumes.find, name))


async def create(request: web.Request) -> web.StreamResponse:
    """Create a volume; if one with this name exists, return that one."""
    wanted = await _wanted_in(request)
    if wanted.ClusterVolumeSpec is not None:
        raise NotImplementedYetError("cluster volumes: not supported by this version of Swarm")
    check_fields(_FIELDS, wanted)
    check_volume_options(wanted.Driver, wanted.DriverOpts or {})
    labels = wanted.Labels or {}
    check_backup_labels(labels)
    collection = new_collection(request, "volume.create", labels)
    require_backup_commands(rights_of(request), collection, labels)
    check = _existing_check(request, collection, labels)
    if await _is_replicated(request, wanted):
        from engine.volumes.replication import volumes as replicated

        return await replicated.create(
            request,
            Volume(
                name=wanted.Name,
                driver=wanted.Driver,
                labels=labels,
                options=wanted.DriverOpts or {},
                collection=collection,
            ),
            check,
        )
    if not rights_of(request).is_admin:
        from engine.gate.local.hostaccess import check_volume

        require_this_node(request)
        check_volume(request, collection, wanted)
        with contextlib.suppress(NotFoundError):  # A plugin may have it, without a record here.
            check(
                await jobthread.begin(partial(volume_backend_of(request).volumes.find, wanted.Name))
            )
    create_volume = partial(
        volume_backend_of(request).volumes.create,
        wanted.Name or draw_name(32),
        now=request.app[CLOCK].wall(),
        driver=wanted.Driver,
        labels=labels if wanted.Name else {ANONYMOUS_LABEL: "", **labels},
        options=wanted.DriverOpts,
        collection=collection,
        check=check,
    )
    is_local = wanted.Driver in {"", LOCAL_DRIVER}
    volume = create_volume() if is_local else await jobthread.begin(create_volume)
    if backup_labels_in(labels):
        require_backup_commands(rights_of(request), volume.collection, labels, volume.labels)
        volume = volume_backend_of(request).volumes.set_backup_labels(volume, labels)
    request.app[JOURNAL].volume_changed("create", volume.name, volume.driver, volume.collection)
    return json_response(volume_to_json(volume), 201)


async def _is_replicated(request: web.Request, wanted: _Wanted) -> bool:
    """Tell whether a request means a replicated volume, and not one of a plugin with that name."""
    view = _find_cluster_state(request)
    if _find_replicated(request, wanted.Name) is not None:
        return True
    if wanted.Driver != REPLICATED_DRIVER or REPLICATED_DRIVER in await jobthread.begin(
        plugin_names
    ):
        return False
    if view is None:
        raise InvalidError(
            "a replicated volume belongs to the cluster: create it on a manager, without --node"
        )
    from manager.store.volumes.replicated.rows import has_plugin

    return not has_plugin(view)


def _existing_check(
    request: web.Request, collection: str, labels: Mapping[str, str]
) -> Callable[[Volume], None]:
    """Return what rejects an existing volume that is not the one that a request means to create."""
    rights = rights_of(request)
    is_named = asked_collection(
        state_of(request), request.query.get(COLLECTION_PARAMETER, ""), labels
    ) or (request[CALL].mandate and labels.get(COLLECTION_LABEL))

    def check(volume: Volume) -> None:
        is_usable = not is_named and rights.allows("volume.create", volume.collection)
        if volume.collection != collection and not is_usable:
            raise name_taken(volume.name)

    return check


async def move(request: web.Request) -> web.StreamResponse:
    """Put a volume into another collection. Containers that have mounted it keep it."""
    if not request.query.get(COLLECTION_PARAMETER):
        raise InvalidError(f"moving a volume requires the parameter {COLLECTION_PARAMETER}")
    if _find_replicated(request, request.match_info["name"]) is not None:
        from engine.volumes.replication import volumes as replicated

        return await replicated.move(request, new_collection(request, "volume.create"))
    collection, volume = new_collection(request, "volume.create"), await _found(request)
    rights_of(request).require("volume.move", volume.collection)
    if volume.replica_id:
        raise InvalidError(f"volume {volume.name} belongs to the cluster: change it on a manager")
    require_backup_commands(rights_of(request), collection, volume.labels)
    moved = volume_backend_of(request).volumes.move(volume, collection)
    request.app[JOURNAL].volume_changed("update", moved.name, moved.driver, collection)
    warnings = _warn_of_lost_access(request, moved)
    return json_response(volume_to_json(moved) | ({"Warnings": warnings} if warnings else {}))


def _warn_of_lost_access(request: web.Request, volume: Volume) -> list[str]:
    """Name the running tasks whose successors may not mount a volume in its new collection."""
    backend = daemon_of(request)
    users = backend.volumes_in_use(volume.name).get(volume.name, ())
    names = {
        f"task {container.name}" if knows(request, container_resource(container)) else "a task"
        for container in filter(None, map(backend.container, users))
        if container.pid and container.task_spec and not may_mount(container.task_spec, volume)
    }
    return [
        f"{name} mounts volume {volume.name}, but may not use it in collection "
        f"{volume.collection}: move its service there too, or its next task cannot start"
        for name in sorted(names)
    ]


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove a volume that no container uses."""
    name = request.match_info["name"]
    if _find_replicated(request, name) is not None:
        from engine.volumes.replication import volumes as replicated

        return await replicated.remove(request)
    try:
        volume = await _found(request)
    except NotFoundError:
        if flag(request, "force"):
            return web.Response(status=204)
        raise
    except RuntimeFailedError:
        # The volume's record is damaged. The error tells the user to remove it, so that works.
        volume = Volume(name=name)
    from engine.volumes.trash.removal import remove_volume

    return await remove_volume(request, volume)


async def prune(request: web.Request) -> web.StreamResponse:
    """Remove the volumes that no container or service uses: only anonymous ones, or all of them.

    As in Docker, volumes of plugins and those with options stay: their content is not the node's.
    """
    filters = parse_filters(request.query.get("filters", ""), VOLUME_PRUNE_FILTERS)
    takes_all = prunes_named(filters, api_version_of(request))
    from engine.volumes.trash.removal import prune_volumes

    return await with_report(
        request, lambda tell: prune_volumes(request, filters, tell, takes_all=takes_all)
    )


async def _serve_leader(request: web.Request) -> web.StreamResponse:
    from engine.nodes.relay.nodelinks import accept_leader

    return await accept_leader(request, volume_backend_of(request).volume_links.serve)


_VOLUME = in_path("volume", "name", _lookup, is_exact=True)


ROUTES = on_any_node(
    Route(
        "GET",
        "/volumes",
        list_all,
        "volume.list",
        listed("volume"),
        consistency=Consistency.LOCAL,
        has_values=True,
    ),
    Route(
        "POST",
        "/volumes/create",
        create,
        "volume.create",
        created("volume", lambda _request, wanted: wanted.Name if wanted else ""),
        body=Body(_wanted_in),
    ),
    Route(
        "POST", "/volumes/prune", prune, "volume.prune", whole("volume"), audited_query=("purge",)
    ),
    Route(
        "GET",
        "/volumes/{name}",
        inspect,
        "volume.inspect",
        _VOLUME,
        consistency=Consistency.LOCAL,
        has_values=True,
    ),
    Route(
        "POST",
        "/volumes/v1/{name}/move",
        move,
        "volume.move",
        _VOLUME,
        audited_query=(COLLECTION_PARAMETER,),
        doc=Doc(
            "Move a volume of this node to another collection.",
            query={COLLECTION_PARAMETER: "The path of that collection."},
            response=dict[str, Any],
        ),
    ),
    Route(
        "DELETE",
        "/volumes/{name}",
        remove,
        "volume.remove",
        _VOLUME,
        audited_query=("force", "purge"),
    ),
)
ROUTES += (
    Route(
        *("POST", NODE_PATH, _serve_leader, "volume.relay", SWARM),
        is_audited=False,
        doc=Doc("Report this node's volumes to the leader.", response="application/octet-stream"),
        is_stream=True,
    ),
)
