"""The routes /audit/v1: the audit log of the cluster, and of this node."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator

import msgspec
from aiohttp import web

from engine.audit.demoted import demotion_notes
from engine.audit.log import AuditLog, Records
from engine.audit.merge import Line, MergedLog
from engine.audit.record import AuditRecord, Notice, Selection, moment_of
from engine.audit.remote import KEEPALIVE_SECONDS, NODE_PATH, remote_records
from engine.audit.trail import AUDIT
from engine.consistency.leader import LeaderSession
from engine.gate.call import CALL
from engine.gate.policy import Resource
from engine.gate.route import Doc, Route
from engine.gate.targets import listed
from engine.gate.visibility import Visibility, visibility_of
from engine.http.requests import PEERS, STREAMS, backend_of, flag
from engine.http.transport.frames import JSON_LINES_TYPE
from gotext.timestamps import parse_moment
from proto.errors import InvalidError, SwarmError, UnavailableError
from proto.objects import NANOSECONDS
from proto.sessions.managers import ManagerPeer


def _log_of(request: web.Request) -> AuditLog:
    trail = request.app[AUDIT]
    if trail is None:
        raise UnavailableError("this daemon has no audit log")
    return trail.log


def _selection_of(request: web.Request) -> Selection:
    since_ns = parse_moment(request.query.get("since", ""), "since")
    try:
        since = moment_of(since_ns / NANOSECONDS) if since_ns else None
    except ValueError, OverflowError:
        raise InvalidError("invalid value for since: the time is out of range") from None
    return Selection(since, request.query.get("user", ""))


async def of_node(request: web.Request) -> web.StreamResponse:
    """Stream this node's records, including those of requests that managers passed to it."""
    audit = _log_of(request)
    records = audit.read(_selection_of(request), follows=flag(request, "follow"))

    async def lines() -> AsyncGenerator[Line]:
        async with contextlib.aclosing(records):
            async for record in records:
                yield Notice(is_current=True) if record is None else record

    return await _send(request, lines())


async def of_cluster(request: web.Request) -> web.StreamResponse:
    """Stream the records of all managers; on any other node, its own."""
    backend, peers = backend_of(request), request.app[PEERS]
    if peers is None or not backend.is_manager:
        return await of_node(request)
    audit, follows = _log_of(request), flag(request, "follow")
    session = LeaderSession(peers.credentials)
    headers = request[CALL].voucher(backend.node_id)

    def managers() -> dict[ManagerPeer, str]:
        return {
            ManagerPeer(node.id, node.manager_status.addr): node.name or node.id
            for node in backend.control().nodes.all()
            if node.manager_status is not None
        }

    def open_(manager: ManagerPeer, selection: Selection) -> Records:
        if manager.node_id == backend.node_id:
            return audit.read(selection, follows=follows)
        return remote_records(session, headers, manager, selection, follows=follows)

    try:
        selection = _selection_of(request)
        notes = demotion_notes(backend.control().nodes.all(), selection)
        merged = MergedLog(managers, open_, selection, follows=follows, notes=notes)
        return await _send(request, merged.lines())
    finally:
        await session.close()


async def _send(request: web.Request, lines: AsyncGenerator[Line]) -> web.StreamResponse:
    response = web.StreamResponse()
    response.content_type = JSON_LINES_TYPE
    chunks = _encoded(lines, visibility_of(request))
    keeping = asyncio.create_task(_keep_alive(response))
    try:
        return await request.app[STREAMS].send(request, response, chunks)
    finally:
        keeping.cancel()


async def _keep_alive(response: web.StreamResponse) -> None:
    with contextlib.suppress(ConnectionError):  # The handler notices that too.
        while True:
            await asyncio.sleep(KEEPALIVE_SECONDS)
            if response.prepared:
                await response.write(b"\n")


async def _encoded(lines: AsyncGenerator[Line], visibility: Visibility) -> AsyncGenerator[bytes]:
    try:
        async with contextlib.aclosing(lines):
            async for line in lines:
                if not isinstance(line, AuditRecord) or visibility.shows(
                    Resource(line.kind, line.object_i_d, line.object)
                ):
                    yield msgspec.json.encode(line) + b"\n"
    except SwarmError as error:
        yield msgspec.json.encode(Notice(error.message)) + b"\n"


_QUERY = {
    "since": "Only records after this time: seconds since the epoch, or RFC 3339.",
    "user": "Only records of the caller with this name or ID.",
    "follow": "Keep the stream open for new records.",
}

ROUTES = (
    Route(
        "GET",
        "/audit/v1",
        of_cluster,
        "audit.read",
        listed("audit"),
        is_stream=True,
        doc=Doc(
            "Stream the audit records of all managers, ordered by time.",
            query=_QUERY,
            response=JSON_LINES_TYPE,
        ),
    ),
    Route(
        "GET",
        NODE_PATH,
        of_node,
        "audit.read",
        listed("audit"),
        is_stream=True,
        doc=Doc("Stream the audit records of this node.", query=_QUERY, response=JSON_LINES_TYPE),
    ),
)
