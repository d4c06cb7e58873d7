"""The routes /backup/v1, which save a cluster and bring it back. Docker's Engine has none.

All are POST requests, so that a proxy which lets dashboards read the API gives nobody the secrets.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.convert.wire import WireInit, decoded
from engine.gate.route import UPLOAD, Doc, Place, Route
from engine.gate.state import transact
from engine.gate.targets import (
    SWARM,
)
from engine.gate.uploads import UPLOAD_PAUSE_SECONDS_MAX, upload_of
from engine.http.requests import (
    CLOCK,
    FRESHNESS,
    PEERS,
    STREAMS,
    backend_of,
    flag,
    health_backend_of,
    image_backend_of,
    json_response,
    membership_backend_of,
    to_the_end,
)
from engine.interfaces.backend import InitRequest, RejoinRequest, RestoreRequest
from gotext.units import human_size
from proto.errors import InvalidError, ResourceExhaustedError, UnavailableError
from proto.text import printable, quoted, whole_number
from proto.volumes.backups import BACKUP_BYTES_MAX, BACKUP_KEY_BYTES, BACKUP_KEY_HEADER
from proto.world import get_world

if TYPE_CHECKING:
    from manager.store import View

_OF_THE_NODE = ("AdvertiseAddr", "Availability", "DataPathAddr", "ListenAddr")
_KEY_HEADER = {BACKUP_KEY_HEADER: f"The encryption key: {BACKUP_KEY_BYTES} bytes in hexadecimal."}
_ENCRYPTED = "application/octet-stream"
_REASON_CHARACTERS_MAX = 300


class Restored(msgspec.Struct, frozen=True, rename="pascal"):
    """The response to a restore."""

    node_i_d: str
    cluster_i_d: str
    taken_at: float
    services: int
    networks: int
    secrets: int
    configs: int
    former_nodes: list[str]
    revoked_clients: list[str]
    auto_lock_managers: bool
    images: int = 0


def _key_of(request: web.Request) -> bytes:
    try:
        key = bytes.fromhex(request.headers.get(BACKUP_KEY_HEADER, ""))
    except ValueError:
        key = b""
    if len(key) != BACKUP_KEY_BYTES:
        raise InvalidError(
            f"the header {BACKUP_KEY_HEADER} needs {BACKUP_KEY_BYTES} bytes in hexadecimal"
        )
    return key


async def create(request: web.Request) -> web.StreamResponse:
    """Return the cluster's state, encrypted with the key in the header `Swarm-Backup-Key`."""
    from manager.store.backup_file import Backup, seal_backup  # noqa: PLC0415 -- only managers

    backend, key = backend_of(request), _key_of(request)
    may_be_stale = request.query.get("consistency") == "stale"
    if not may_be_stale and not await request.app[FRESHNESS].is_fresh(backend):
        raise UnavailableError(
            "this manager has no quorum, so its state may be stale: take the backup on another "
            "manager, or use --stale"
        )
    view, peers = backend.control().cluster.state(), request.app[PEERS]
    backup = Backup(request.app[CLOCK].wall(), view, peers.credentials() if peers else None)
    body = await seal_backup(backup, key, get_world().secure_rng)
    if not flag(request, "images"):
        if flag(request, "scheduled"):
            reason = request.query.get("omitted", "") if len(view.images) else ""
            await health_backend_of(request).note_backup(printable(reason, _REASON_CHARACTERS_MAX))
        return web.Response(body=body, content_type=_ENCRYPTED)
    if "room" in request.query:
        _check_room(view, len(body), request.query["room"])
    async with image_backend_of(request).cluster_images.backup(view, body, key) as pieces:
        response = await _streamed(request, pieces)
    await health_backend_of(request).note_backup("")
    return response


def _check_room(view: View, state_bytes: int, text: str) -> None:
    """Refuse a backup with images that is larger than the client can store."""
    room = whole_number(text)
    if room is None:
        raise InvalidError(f"invalid room {quoted(text)}: use a number of bytes")
    blobs = {blob for image in view.images for blob in image.blobs}
    size = state_bytes + sum(blob.size for blob in blobs)
    if size > room:
        raise ResourceExhaustedError(
            f"they take {human_size(size)}, and the backup's disk has room for {human_size(room)}"
        )


async def _streamed(request: web.Request, pieces: AsyncGenerator[bytes]) -> web.StreamResponse:
    """Send a backup. If that is interrupted, the response has no end, so the client notices."""
    response = web.StreamResponse(headers={"Content-Type": _ENCRYPTED})
    with request.app[STREAMS].held():
        async with contextlib.aclosing(pieces):
            await response.prepare(request)
            try:
                async for piece in pieces:
                    await response.write(piece)
            except BaseException:
                if request.transport is not None:
                    request.transport.abort()
                raise
    return response


async def restore(request: web.Request) -> web.StreamResponse:
    """Make this node the only manager of the cluster whose encrypted state is in the body."""
    from manager.store.backup_file import open_backup  # noqa: PLC0415 -- only managers

    key = _key_of(request)
    given = {name: request.query[name] for name in _OF_THE_NODE if name in request.query}
    wire = decoded(given, WireInit)
    backend, reader = backend_of(request), None
    if flag(request, "images"):
        reader = image_backend_of(request).cluster_images.backup_reader(upload_of(request), key)
    state = await (_whole_body(request) if reader is None else reader.state())
    backup = await asyncio.to_thread(open_backup, state, key)
    view, ignored = backup.view, frozenset(request.query.get("Ignore", "").split(","))
    init = InitRequest(
        listen_addr=wire.listen_addr,
        advertise_addr=wire.advertise_addr,
        data_path_addr=wire.data_path_addr,
        availability=wire.availability,
        restored=RestoreRequest(view, backup.credentials, ignored),
    )
    async with contextlib.AsyncExitStack() as stack:
        # A node that is in a swarm refuses the restore, and need not read the blobs first.
        if reader is not None and not backend.node_id:
            await stack.enter_async_context(reader.restored_blobs())
        node_id = await to_the_end(request, membership_backend_of(request).swarm_init(init))
    return json_response(
        Restored(
            node_i_d=node_id,
            cluster_i_d=view.require_cluster().id,
            taken_at=backup.taken_at,
            services=len(view.services),
            networks=sum(not network.removed_at for network in view.networks),
            secrets=len(view.secrets),
            configs=len(view.configs),
            former_nodes=sorted(node.name or node.id for node in view.nodes),
            revoked_clients=sorted(client.name for client in view.clients),
            auto_lock_managers=bool(view.require_cluster().unlock_key),
            images=len(view.images),
        )
    )


async def _whole_body(request: web.Request) -> bytearray:
    body = bytearray()
    while len(body) <= BACKUP_BYTES_MAX:
        try:
            async with asyncio.timeout(UPLOAD_PAUSE_SECONDS_MAX):
                part = await request.content.readany()
        except TimeoutError:
            raise InvalidError("the backup upload timed out: try again") from None
        if not part:
            return body
        body += part
    raise InvalidError(f"this is not a backup: it is larger than {BACKUP_BYTES_MAX >> 20} MiB")


async def confirm(request: web.Request) -> web.StreamResponse:
    """Record that the client has stored a backup."""
    from manager.doctor.lapses import record_backup  # noqa: PLC0415 -- only managers

    is_scheduled = flag(request, "scheduled")
    await transact(request, lambda tx: record_backup(tx, is_scheduled=is_scheduled))
    return web.Response(status=204)


_REJOIN_QUERY = {
    "address": "A manager's HOST:PORT.",
    "advertise_addr": "The node's new advertised address or interface.",
    "data_path_addr": "Its new address or interface for container traffic.",
    "listen_addr": "Its new listen address or interface.",
}


async def rejoin(request: web.Request) -> web.StreamResponse:
    """Change this node's addresses, or lead it to the manager at `address`."""
    asked = RejoinRequest(**{name: request.query.get(name, "") for name in _REJOIN_QUERY})
    await to_the_end(request, membership_backend_of(request).swarm_rejoin(asked))
    return web.Response()


ROUTES = (
    Route(
        "POST",
        "/backup/v1/create",
        create,
        "swarm.backup",
        SWARM,
        doc=Doc(
            "Return the encrypted cluster state.",
            query={
                "consistency": "With `stale`, no quorum is needed on the socket.",
                "images": "With 1, the blobs of the cluster's image store follow, of any size.",
                "room": "With images: fail if the backup is larger than this many bytes.",
                "scheduled": "With 1, the doctor's checks report `omitted` from now on.",
                "omitted": "Why a scheduled backup has no images, if it should have them.",
            },
            headers=_KEY_HEADER,
            response=_ENCRYPTED,
        ),
    ),
    Route(
        *("POST", "/backup/v1/confirm", confirm, "swarm.backup", SWARM),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        doc=Doc(
            "Record that a backup was stored, for `swarm doctor` and the alert of a late backup.",
            query={"scheduled": "With 1, further backups are expected."},
            status=204,
        ),
    ),
    Route(
        "POST",
        "/backup/v1/restore",
        restore,
        "swarm.restore",
        SWARM,
        body=UPLOAD,
        doc=Doc(
            "Restore a cluster from a backup, with this node as its only manager.",
            query={
                **dict.fromkeys(_OF_THE_NODE, "As in `POST /swarm/init`."),
                "Ignore": "Comma-separated addresses at which no old manager responds.",
                "images": "With 1, the backup was created with images.",
            },
            headers=_KEY_HEADER,
            request=_ENCRYPTED,
            response=Restored,
        ),
    ),
    Route(
        "POST",
        "/backup/v1/rejoin",
        rejoin,
        "swarm.rejoin",
        SWARM,
        audited_query=tuple(_REJOIN_QUERY),
        doc=Doc(
            "Reconnect this node to restored or moved managers, or change its addresses.",
            query=_REJOIN_QUERY,
        ),
    ),
)
