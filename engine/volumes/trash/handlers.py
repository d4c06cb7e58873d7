"""The handlers that list, restore and purge removed volumes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence

import structlog
from aiohttp import web
from msgspec.structs import replace

from engine.consistency.attempts import Kind
from engine.gate.call import CALL
from engine.gate.policy import Resource
from engine.gate.rights import rights_of, state_of
from engine.gate.route import NODE_PARAMETER
from engine.gate.visibility import visibility_of
from engine.http.requests import body_decoder, json_response
from engine.listing.journal import JOURNAL
from engine.nodes.resources.inventory import refresh_names
from engine.volumes.trash import choice
from engine.volumes.trash.choice import Found
from engine.volumes.trash.nodes import find_entries, find_kept_seconds
from engine.volumes.trashorders import send_order
from gotext.timestamps import rfc3339
from manager.store import View
from manager.store.volumes import rows
from manager.store.volumes.replicated.rows import find_volume, is_up
from proto.errors import (
    InvalidError,
    RuntimeFailedError,
    SwarmError,
    UnavailableError,
    reason_of,
)
from proto.ids import NodeID
from proto.objects import ReplicatedVolume, VolumeOperation
from proto.objects.replication import DONE, REPLICATED_DRIVER, RUNNING
from proto.parsing.names import check_volume_name
from proto.volumes.trash import create_taken_error
from proto.volumes.trashwire import (
    TrashPurge,
    TrashRestore,
    WireRestoredVolume,
    WireTrash,
    WireTrashedVolume,
)
from worker.inventory.messages import PurgeTrashed, RestoreTrashed
from worker.volume.record import LOCAL_DRIVER

# ruff: noqa: PLC0415 -- A cluster without replicated volumes loads none of their code.

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_REMOVAL_SECONDS_MAX, _ADOPTION_SECONDS_MAX = 3.0, 15.0
_LOOK_SECONDS = 0.05
_read_restore, _read_purge = body_decoder(TrashRestore), body_decoder(TrashPurge)


async def _wait_until(
    request: web.Request, is_done: Callable[[View], bool], seconds: float
) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            while (view := state_of(request)) is not None and not is_done(view):  # noqa: ASYNC110 -- several tables
                await asyncio.sleep(_LOOK_SECONDS)


def _are_copies_trashed(view: View) -> bool:
    removed = (row for row in view.table(ReplicatedVolume) if row.is_trashed)
    return not any(is_up(view, node_id) for row in removed for node_id in row.former)


async def _find(
    request: web.Request, references: Sequence[str] | None, node: str
) -> tuple[list[Found], list[str]]:
    """The removal of a replicated volume is answered before its nodes have heard of it."""
    await _wait_until(request, _are_copies_trashed, _REMOVAL_SECONDS_MAX)
    return await find_entries(request, references, node)


def _describe_resource(found: Found) -> Resource:
    return Resource("volume", found.entry.id, found.entry.name, collection=found.entry.collection)


def _describe(copies: Sequence[Found]) -> WireTrashedVolume:
    entry = copies[0].entry
    return WireTrashedVolume(
        id=entry.id,
        name=entry.name,
        driver=REPLICATED_DRIVER if entry.is_replicated else LOCAL_DRIVER,
        collection=entry.collection,
        nodes=tuple(copy.node_name for copy in copies),
        reason=entry.reason.value,
        origin=entry.origin,
        size=entry.size_bytes,
        removed_at=rfc3339(int(entry.removed_at)),
        expires_at=rfc3339(int(entry.expires_at)),
    )


async def list_trash(request: web.Request) -> web.StreamResponse:
    """List the removed volumes that the caller may see."""
    node = request.query.get(NODE_PARAMETER, "")
    found, silent = await _find(request, None, node)
    groups = choice.group_copies(visibility_of(request).rows(found, _describe_resource))
    trash = WireTrash(
        volumes=tuple(map(_describe, groups)),
        unreachable_nodes=tuple(silent),
        kept_seconds=await find_kept_seconds(request, node),
    )
    return json_response(trash)


async def restore(request: web.Request) -> web.StreamResponse:
    """Make a removed volume a volume again, on the node that has it."""
    asked = await _read_restore(request)
    found, _ = await _find(request, [asked.volume], asked.node)
    copies = choice.choose_volume(found, asked.volume)
    entry = copies[0].entry
    rights_of(request).require("volume.create", entry.collection, f"volume {entry.name}")
    check_volume_name(name := asked.name or choice.name_restored(entry))
    request[CALL].details = {**request[CALL].details, "id": entry.id, "name": name}
    if entry.is_replicated:
        return await _restore_replicated(request, asked, name)
    chosen, view = choice.choose_copy(copies, is_node_named=True), state_of(request)
    if view is not None and find_volume(view, name) is not None:
        raise create_taken_error(name, entry.id)
    await send_order(request, chosen.node_id, RestoreTrashed(entry.id, name, entry.collection))
    warnings = () if view is None else tuple(_warn_of_successors(view, name, chosen))
    return json_response(WireRestoredVolume(name=name, node=chosen.node_name, warnings=warnings))


def _warn_of_successors(view: View, name: str, restored: Found) -> Iterator[str]:
    """Name the services that go on with a newer volume of that name on another node."""
    for row in rows.list_named(view, name):
        is_newer = row.volume_created_at > restored.entry.removed_at
        if is_newer and row.node_id != restored.node_id:
            for service in filter(view.shows, rows.list_volume_users(view, row)):
                yield (
                    f"service {service.spec.name} keeps its newer volume {name} on another node; "
                    f"a constraint for node {restored.node_name} gives it this one"
                )


async def _restore_replicated(
    request: web.Request, asked: TrashRestore, name: str
) -> web.StreamResponse:
    from engine.volumes.replication.changes import draw_id, get_store
    from engine.volumes.replication.volumes import serve_on_leader
    from manager.replication.trash import request_restore

    async def adopt(request: web.Request) -> web.StreamResponse:
        copies = choice.choose_volume(
            (await _find(request, [asked.volume], asked.node))[0], asked.volume
        )
        chosen = choice.choose_copy(copies, is_node_named=bool(asked.node))
        entry, rights, key = replace(chosen.entry, name=name), rights_of(request), draw_id(request)
        rights.require("volume.create", entry.collection, f"volume {name}")
        await refresh_names(request, [name])
        store = get_store(request)
        await store.update(lambda tx: request_restore(tx, rights, chosen.node_id, entry, key))
        request.app[JOURNAL].volume_changed("create", name, REPLICATED_DRIVER, entry.collection)

        def is_over(view: View) -> bool:
            operation = view.table(VolumeOperation).get(key)
            return operation is None or operation.state != RUNNING

        await _wait_until(request, is_over, _ADOPTION_SECONDS_MAX)
        operation = store.view().table(VolumeOperation).get(key)
        if operation is None or operation.state != DONE:
            reason = "" if operation is None else f" ({operation.message})"
            raise RuntimeFailedError(
                f"volume {name} is not ready yet{reason}; its node goes on trying: see swarm "
                f"volume inspect {name}"
            )
        try:
            await _purge_copies(request, choice.list_redundant(copies, chosen))
        except SwarmError as error:  # They expire.
            log.info("trashed_copies_kept", volume=name, reason=reason_of(error))
        return json_response(WireRestoredVolume(name=name, node=chosen.node_name))

    if state_of(request) is None:
        raise InvalidError("a replicated volume belongs to the cluster: restore it on a manager")
    return await serve_on_leader(request, adopt, Kind.ONCE)


async def purge(request: web.Request) -> web.StreamResponse:
    """Delete removed volumes for good; none if one of them is unknown or not the caller's."""
    asked = await _read_purge(request)
    if not asked.volumes:
        raise InvalidError("name the volumes to purge in Volumes")
    found, _ = await _find(request, asked.volumes, asked.node)
    copies = [
        copy for reference in asked.volumes for copy in choice.choose_volume(found, reference)
    ]
    for entry in (copy.entry for copy in copies):
        rights_of(request).require("volume.purge", entry.collection, f"volume {entry.name}")
    names = ",".join(dict.fromkeys(copy.entry.name for copy in copies))
    request[CALL].details = {**request[CALL].details, "names": names}
    await _purge_copies(request, (copy for copy in copies if copy.is_reachable))
    if silent := sorted({copy.node_name for copy in copies if not copy.is_reachable}):
        raise UnavailableError(
            f"these nodes did not respond, and keep the data until it expires: {', '.join(silent)}"
        )
    return web.Response(status=204)


async def _purge_copies(request: web.Request, copies: Iterable[Found]) -> None:
    by_node: dict[NodeID, list[str]] = {}
    for copy in copies:
        by_node.setdefault(copy.node_id, []).append(copy.entry.id)
    for node_id, ids in sorted(by_node.items()):
        await send_order(request, node_id, PurgeTrashed(tuple(ids)))
