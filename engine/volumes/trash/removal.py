"""Removes and prunes the volumes of this node, into its trash."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial

import msgspec
from aiohttp import web

from disk import jobthread
from engine.convert.common import Json
from engine.convert.volume import is_anonymous
from engine.gate.call import CALL
from engine.gate.local.lookup import container_resource, knows
from engine.gate.rights import rights_of
from engine.http.requests import (
    container_backend_of,
    flag,
    json_response,
    replication_backend_of,
    volume_backend_of,
)
from engine.listing.filters import Filters, select_volumes
from engine.listing.journal import JOURNAL
from engine.listing.reports import Removed
from proto.deployments.projects import is_folder_volume
from proto.objects import RemovalReason
from proto.parsing.names import NAMESPACE_LABEL, parse_task_name
from proto.volumes.trash import TrashEntry, create_in_use_error, create_short_error
from proto.volumes.trashwire import WireRemoval
from worker.copying.volumes import find_volume
from worker.diskspace import is_disk_short, spare_bytes
from worker.files import tree
from worker.trash.store import Trash
from worker.volume.orders import read_orders
from worker.volume.record import LOCAL_DRIVER, Volume
from worker.volume.store import DATA, VolumeStore

# The event loop is held while so many are renamed.
_PRUNED_AT_ONCE = 50


async def remove_volume(request: web.Request, volume: Volume) -> web.StreamResponse:
    """Remove a volume that no container uses."""
    volumes, name, is_purged = (
        volume_backend_of(request).volumes,
        volume.name,
        flag(request, "purge"),
    )
    rights_of(request).require("volume.remove", volume.collection)
    if is_purged:
        rights_of(request).require("volume.purge", volume.collection)
    _refuse_used(request, name)
    is_purged = is_purged or _judge_space(request, [volume])
    ids = []
    if volume.replica_id:
        replicas = replication_backend_of(request).replicas
        if await replicas.remove_orphan(volume.replica_id, "" if is_purged else name):
            ids.append(volume.replica_id)
    await jobthread.begin(partial(volumes.remove_by_plugin, name, is_forced=flag(request, "force")))
    _refuse_used(request, name)
    # There is no `await` between the check and this removal, so no container can begin to use the
    # volume in between.
    trash = Trash(volumes)
    entry = trash.put(name, RemovalReason.NAME, is_purged=is_purged)
    request.app[JOURNAL].volume_changed("destroy", name, volume.driver, volume.collection)
    await asyncio.to_thread(trash.finish, entry)
    if not flag(request, "report"):
        return web.Response(status=204)
    return json_response(_describe_removal(volumes, [entry.id] if entry.is_kept else ids))


def _judge_space(request: web.Request, chosen: Sequence[Volume]) -> bool:
    """Tell whether to delete volumes at once: Docker's clients expect that to free a full disk.

    Raises:
        ConflictError: the client counts on the trash, which could not keep one of them.
    """
    volumes = volume_backend_of(request).volumes
    if not is_disk_short(volumes.root):
        return False
    if not flag(request, "report"):
        may_purge = all(rights_of(request).allows("volume.purge", v.collection) for v in chosen)
        return may_purge and spare_bytes(volumes.root) < 0
    if kept := next(filter(Trash(volumes).keeps, chosen), None):
        raise create_short_error(kept.name)
    return False


def _describe_removal(
    volumes: VolumeStore, ids: Sequence[str], unconfirmed: int = 0
) -> WireRemoval:
    return WireRemoval(
        ids=tuple(ids),
        kept_seconds=read_orders(volumes).trash_seconds,
        unconfirmed=unconfirmed,
    )


def _refuse_used(request: web.Request, name: str) -> None:
    users = volume_backend_of(request).volumes_in_use(name).get(name, ())
    if not users:
        return
    named = {}
    for container_id in users:
        # A task holds its volumes before it has a container.
        if (found := container_backend_of(request).container(container_id)) is None:
            named[f"container {container_id[:12]}"] = not request[CALL].is_restricted
        else:
            service = found.task_id and parse_task_name(found.name)[0]
            who = f"service {service}" if service else f"container {found.name}"
            named[who] = knows(request, container_resource(found))
    raise create_in_use_error(name, named)


async def prune_volumes(
    request: web.Request, filters: Filters, tell: Removed, *, takes_all: bool
) -> Json:
    """Remove the volumes that no container, service or project uses, and return the report."""
    backend, is_purged = volume_backend_of(request), flag(request, "purge")
    chosen, unconfirmed = await _choose_unused(request, filters, takes_all=takes_all)
    for volume in chosen if is_purged else ():
        rights_of(request).require("volume.purge", volume.collection)
    is_purged = is_purged or _judge_space(request, chosen)
    trash, removed, freed_bytes = Trash(backend.volumes), list[TrashEntry](), 0
    for start in range(0, len(chosen), _PRUNED_AT_ONCE):
        # A container may have started while other volumes were being measured or deleted.
        in_use = backend.volumes_in_use()
        entries = [
            trash.put(volume.name, RemovalReason.PRUNE, is_purged=is_purged)
            for volume in chosen[start : start + _PRUNED_AT_ONCE]
            if volume.name not in in_use and _is_present(backend.volumes, volume)
        ]
        freed_bytes += await asyncio.to_thread(_finish, trash, entries)
        removed += entries
        for entry in entries:
            request.app[JOURNAL].volume_changed(
                "destroy", entry.name, LOCAL_DRIVER, entry.collection
            )
            tell(entry.name)
    report = {
        "VolumesDeleted": [entry.name for entry in removed] or None,
        "SpaceReclaimed": freed_bytes,
    }
    if not flag(request, "report"):
        return report
    ids = [entry.id for entry in removed if entry.is_kept]
    return report | {
        "Trash": msgspec.to_builtins(_describe_removal(backend.volumes, ids, unconfirmed))
    }


async def _choose_unused(
    request: web.Request, filters: Filters, *, takes_all: bool
) -> tuple[list[Volume], int]:
    """Return the volumes to prune, and how many more a service may use for all this node knows."""
    backend, rights = volume_backend_of(request), rights_of(request)
    others = {name: values for name, values in filters.items() if name != "all"}
    in_use = backend.volumes_in_use()
    unused = [
        volume
        for volume in select_volumes(backend.volumes.all(), others, {})
        if (takes_all or is_anonymous(volume)) and volume.name not in in_use
        if volume.is_local and not volume.options
        if not is_folder_volume(volume.labels.get(NAMESPACE_LABEL, ""), volume.name)
        if rights.allows("volume.prune", volume.collection)
    ]
    named = {volume.name for volume in unused if not is_anonymous(volume)}
    # A service may also mount an anonymous volume by its name.
    bound = await backend.list_bound_volumes(is_fresh=bool(named))
    held = named if bound is None else bound
    return [volume for volume in unused if volume.name not in held], len(
        named
    ) if bound is None else 0


def _is_present(volumes: VolumeStore, volume: Volume) -> bool:
    found = find_volume(volumes, volume.name)
    return found is not None and found.created_at == volume.created_at


def _finish(trash: Trash, entries: Iterable[TrashEntry]) -> int:
    """Complete some removals, and return how much that has freed."""
    size_bytes = 0
    for entry in entries:
        size_bytes += 0 if entry.is_kept else tree.size_bytes(str(trash.locate(entry) / DATA))
        trash.finish(entry)
    return size_bytes
