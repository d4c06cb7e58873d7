"""What Docker's routes /volumes do for a replicated volume. Only the leader has its state."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping, Sequence

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from engine.consistency.attempts import Kind
from engine.convert.volume import volume_to_json
from engine.gate.rights import rights_of
from engine.http.requests import (
    CALLER,
    FRESHNESS,
    daemon_of,
    flag,
    json_response,
    volume_backend_of,
)
from engine.listing.journal import JOURNAL
from engine.nodes.forwarding.forward import FORWARDED_BY, FORWARDER
from engine.nodes.resources.inventory import refresh_names
from engine.volumes.replication.changes import draw_id, get_store
from engine.volumes.replication.reading import get_observations
from manager.access.backupcommands import require_backup_commands
from manager.control.services import replicated_volumes
from manager.replication import requests
from manager.replication.describe import describe_volume
from manager.replication.trash import can_restore
from manager.store import Transaction, View
from manager.store.volumes.replicated.rows import find_volume, list_users
from manager.store.volumes.trash import get_trash_seconds
from proto.errors import ConflictError, NotFoundError
from proto.ids import ContainerID
from proto.objects import ReplicatedVolume
from proto.objects.replication import REPLICATED_DRIVER
from proto.services.choices import backup_labels_in
from proto.volumes.replication.options import format_settings, parse_settings
from proto.volumes.trash import create_short_error
from proto.volumes.trashwire import WireRemoval
from worker.volume.record import Volume

Users = Mapping[str, Sequence[ContainerID]]


def _convert_row(row: ReplicatedVolume) -> Volume:
    return Volume(
        name=row.name,
        driver=REPLICATED_DRIVER,
        labels=row.labels,
        options=format_settings(row.settings),
        created_at=row.volume_created_at,
        collection=row.collection,
        replica_id=row.id,
    )


def add_replicated(
    view: View, own: Sequence[Volume], in_use: Users
) -> tuple[list[Volume], Users, set[str]]:
    """Return a node's volumes with the cluster's, the users of each, and the latter's names."""
    rows = {row.name: row for row in view.table(ReplicatedVolume) if not row.is_removed}
    known = view.table(ReplicatedVolume)
    others = [v for v in own if v.name not in rows and v.replica_id not in known]
    volumes = sorted([*others, *map(_convert_row, rows.values())], key=lambda volume: volume.name)
    # A service stands for its containers, which are on other nodes.
    users = {name: [ContainerID(service.id) for service in list_users(view, name)] for name in rows}
    return volumes, {**in_use, **{name: ids for name, ids in users.items() if ids}}, set(rows)


async def serve_on_leader(request: web.Request, handler: Handler, kind: Kind) -> web.StreamResponse:
    """Let the leader answer a request whose route is served by any manager."""
    forwarder = request.app.get(FORWARDER)
    if forwarder is None or (CALLER in request and FORWARDED_BY in request.headers):
        return await handler(request)
    response = await forwarder.serve(request, handler, kind)
    if kind is not Kind.READ:
        # The client's next request looks the volume up in this manager's state.
        await request.app[FRESHNESS].is_fresh(daemon_of(request))
    return response


def _respond(request: web.Request, name: str, status: int = 200) -> web.StreamResponse:
    view = get_store(request).view()
    if (row := find_volume(view, name)) is None:
        raise NotFoundError("volume", name, f"get {name}: no such volume")
    state = msgspec.to_builtins(describe_volume(view, row, get_observations(request)))
    shown = {key: state[key] for key in state if key not in {"Name", "Collection", "Options"}}
    return json_response(
        volume_to_json(_convert_row(row)) | {"Scope": "global", "Status": shown}, status
    )


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe a volume; `Status` has its copies and snapshots."""

    async def describe(request: web.Request) -> web.StreamResponse:
        return _respond(request, request.match_info["name"])

    return await serve_on_leader(request, describe, Kind.READ)


async def create(
    request: web.Request, wanted: Volume, check: Callable[[Volume], None]
) -> web.StreamResponse:
    """Create a volume, or return the one with its name if `check` lets that pass."""
    rights = rights_of(request)
    with contextlib.suppress(NotFoundError):
        own = volume_backend_of(request).volumes.inspect(wanted.name)
        if not own.replica_id and find_volume(get_store(request).view(), own.name) is None:
            check(own)
            raise ConflictError(f"volume {own.name} is a local one: see swarm volume convert")

    def change(tx: Transaction, name: str) -> None:
        if (row := find_volume(tx, name)) is None:
            settings = parse_settings(wanted.options)
            replicated_volumes.refuse_local_name(tx, name)
            ownership = requests.describe_ownership(rights, wanted.collection)
            replicated_volumes.create_volume(
                tx, name, settings, labels=wanted.labels, ownership=ownership
            )
            return
        check(_convert_row(row))
        if wanted.driver not in {"", "local", REPLICATED_DRIVER} or (
            wanted.options and wanted.driver != REPLICATED_DRIVER
        ):
            raise ConflictError(f"volume {name} already exists with driver {REPLICATED_DRIVER}")
        # As texts, since earlier versions have stored 1400ms as 1.4000000000000001 seconds.
        settings = parse_settings(wanted.options, row.settings)
        if format_settings(settings) != format_settings(row.settings):
            raise ConflictError(f"volume {name} exists with other options: see swarm volume update")
        if backup_labels_in(wanted.labels):
            require_backup_commands(rights, row.collection, wanted.labels, row.labels)
            replicated_volumes.set_backup_labels(tx, name, wanted.labels)

    async def store(request: web.Request) -> web.StreamResponse:
        name = wanted.name or draw_id(request)
        await refresh_names(request, [name])
        await get_store(request).update(lambda tx: change(tx, name))
        request.app[JOURNAL].volume_changed("create", name, REPLICATED_DRIVER, wanted.collection)
        return _respond(request, name, 201)

    return await serve_on_leader(request, store, Kind.REPEATABLE)


async def move(request: web.Request, collection: str) -> web.StreamResponse:
    """Put a volume into another collection."""
    name, rights = request.match_info["name"], rights_of(request)

    async def store(request: web.Request) -> web.StreamResponse:
        await get_store(request).update(
            lambda tx: requests.change_collection(tx, rights, name, collection)
        )
        request.app[JOURNAL].volume_changed("update", name, REPLICATED_DRIVER, collection)
        return _respond(request, name)

    return await serve_on_leader(request, store, Kind.REPEATABLE)


async def _require_space(request: web.Request, name: str) -> None:
    """Refuse a removal that would be kept, but not by the trash of the volume's owner."""
    from engine.volumes.trashorders import is_short_of_space  # noqa: PLC0415 -- only then

    view = get_store(request).view()
    trial = Transaction(view, 0.0)
    row = requests.remove_volume(trial, rights_of(request), name)
    if can_restore(view, row) and await is_short_of_space(request, view, row.last_owner):
        raise create_short_error(name)


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove a volume that no service mounts; its nodes then remove their copies."""
    name, rights = request.match_info["name"], rights_of(request)

    async def store(request: web.Request) -> web.StreamResponse:
        is_purged = flag(request, "purge")
        if flag(request, "report") and not is_purged:
            await _require_space(request, name)
        row = await get_store(request).update(
            lambda tx: requests.remove_volume(tx, rights, name, is_purged=is_purged)
        )
        request.app[JOURNAL].volume_changed("destroy", name, REPLICATED_DRIVER, row.collection)
        if not flag(request, "report"):
            return web.Response(status=204)
        view = get_store(request).view()
        ids = (row.id,) if can_restore(view, row) else ()
        return json_response(WireRemoval(ids=ids, kept_seconds=get_trash_seconds(view)))

    return await serve_on_leader(request, store, Kind.ONCE)
