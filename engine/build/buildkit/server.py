"""Serves `POST /grpc`, `POST /session`, and `POST /build?version=2`, which older clients use."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import AsyncIterator
from typing import NamedTuple

import msgspec

from engine.build.buildkit.control import Control, serve_session
from engine.build.buildkit.frontend import FILE_EXPORTERS
from engine.build.buildkit.rpc import Connection
from engine.build.buildkit.session import Session
from engine.build.buildkit.solve import SessionClient, solve
from engine.build.buildkit.status import Vertexes
from engine.build.classic import received
from engine.build.events import Events
from engine.build.job import Request
from engine.build.link import Tasks, linked
from engine.build.options import flag_of, json_of, options_of_query, unsupported
from engine.build.rendezvous import WAIT_SECONDS_MAX
from engine.http.transport.frames import json_line, stream_line
from proto.errors import InvalidError
from proto.text import quoted

_UPLOAD = "upload-request"
_LOCAL = "client-session"


class _Output(msgspec.Struct, frozen=True, rename="pascal"):
    type: str = ""


class _Upload(NamedTuple):
    """An archive that a client sends in a second request, and whether a build has it."""

    pieces: AsyncIterator[bytes]
    taken: asyncio.Event
    ended: asyncio.Event


async def serve(request: Request) -> None:
    """Serve one request."""
    head = request.head
    if head.operation == "classic":
        build_id = head.parameter("buildid")
        if build_id.startswith(f"{_UPLOAD}:"):
            await _offer_upload(request, build_id.removeprefix(f"{_UPLOAD}:"))
        else:
            await _build(request, build_id)
        return
    async with linked(request.client, head.early) as link:
        if head.operation == "session":
            await serve_session(request, link, head.headers)
        else:
            await Connection(link.reader, link.writer, Control(request).serve).run()


async def _offer_upload(request: Request, build_id: str) -> None:
    upload = _Upload(received(request.client), asyncio.Event(), asyncio.Event())
    with request.shared.uploads.offered(request.head.caller, build_id, upload):
        try:
            await asyncio.wait_for(upload.taken.wait(), WAIT_SECONDS_MAX)
        except TimeoutError:
            raise InvalidError(f"no build with the ID {quoted(build_id)} has started") from None
        await upload.ended.wait()


async def _build(request: Request, build_id: str) -> None:
    head, shared, events = request.head, request.shared, Events()
    options = options_of_query(head)
    outputs = json_of("outputs", head.parameter("outputs"), list[_Output], [])
    exporter = outputs[0].type if outputs else "moby"
    if len(outputs) > 1 or exporter not in {*FILE_EXPORTERS, "moby", "image", "cacheonly"}:
        raise unsupported("this output", "use one of the type local or tar")
    if not head.parameter("session"):
        raise InvalidError("a build with version=2 needs a session")
    session = await shared.sessions.find(head.caller, head.parameter("session"), Session)
    upload, pieces = None, None if options.remote else received(request.client)
    if options.remote == _UPLOAD:
        upload = await shared.uploads.find(head.caller, build_id, _Upload)
        upload.taken.set()
        pieces = upload.pieces
    remote = "" if options.remote == _LOCAL else options.remote or _UPLOAD
    options = msgspec.structs.replace(options, remote=remote)
    client, vertexes = SessionClient(request, session, {}, options.request.tags), Vertexes(build_id)

    loop = asyncio.get_running_loop()

    async def send(name: str, aux: object) -> None:
        line = json_line({"id": name, "aux": aux})
        await loop.sock_sendall(request.client, line)

    try:
        async with Tasks() as tasks:
            solving = solve(request, client, options, events, exporter=exporter, upload=pieces)
            building = tasks.start(request.cancelable(build_id, solving))
            building.add_done_callback(lambda _: events.close())
            while taken := await events.take():
                for progress in vertexes.progress_of(taken):
                    trace = base64.b64encode(progress.SerializeToString()).decode()
                    await send("moby.buildkit.trace", trace)
            if image_id := (await building).image_id:
                await send("moby.image.id", {"ID": image_id})
                if flag_of(head.parameter("q")):
                    await loop.sock_sendall(request.client, stream_line(image_id))
    finally:
        if upload is not None:
            upload.ended.set()
