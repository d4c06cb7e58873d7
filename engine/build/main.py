"""The builder process: serves the requests that the daemon hands over."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import socket
from typing import assert_never

import msgspec
import structlog

from engine.build import cache, classic, native
from engine.build.job import Request, Shared
from engine.build.link import (
    UNEXPECTED,
    BuilderCall,
    Head,
    Link,
    Outcome,
    Tasks,
    decode,
    deliver,
    linked,
    socket_pair,
    until_closed,
)
from proto.deployments.buildwire import Frame, Kind
from proto.errors import SwarmError, UnavailableError
from worker.build import process
from worker.build.api import Builder, Places
from worker.images.work import sentence_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


def main() -> None:
    """Run the process until the daemon stops it."""
    process.run(serve)


async def serve(builder: Builder, listener: socket.socket, places: Places) -> None:
    """Serve the daemon's connections until cancelled."""
    shared = Shared(builder, places)
    listener.setblocking(False)
    async with Tasks() as tasks:
        while True:
            connected, _ = await asyncio.get_running_loop().sock_accept(listener)
            tasks.spawn(_serve_connection(shared, connected))


async def _serve_connection(shared: Shared, connected: socket.socket) -> None:
    try:
        with connected, contextlib.ExitStack() as stack:
            client = await _passed_socket(connected)
            if client is not None:
                stack.enter_context(client)
            async with linked(connected) as link:
                await _Handover(shared, link).serve(client)
    except ConnectionError:
        log.debug("build_request_abandoned")
    except Exception:
        log.exception("build_connection_failed")


async def _passed_socket(connected: socket.socket) -> socket.socket | None:
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(connected, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(connected)
    _, descriptors, _, _ = socket.recv_fds(connected, 1, 1)
    if not descriptors:
        return None
    client = socket.socket(fileno=descriptors[0])
    client.set_inheritable(False)
    client.setblocking(False)
    return client


class _Handover:
    """One request on a link."""

    def __init__(self, shared: Shared, link: Link) -> None:
        self._shared = shared
        self._link = link
        self._channels = itertools.count(1)
        self._replies: dict[int, asyncio.Future[Frame]] = {}

    async def serve(self, client: socket.socket | None) -> None:
        """Serve the request. Without a passed socket, the client's data comes in frames."""
        frame = await self._link.receive()
        if frame is None:
            return
        head = decode(frame.payload, Head)
        if client is not None:
            outcome = await until_closed(self._outcome(head, client), self._read(None))
        else:
            own, other = socket_pair()
            with own, other:
                outcome = await until_closed(self._framed(head, own, other), self._read(own))
        await self._link.send(Kind.RESULT, 0, msgspec.json.encode(outcome))

    async def _framed(self, head: Head, own: socket.socket, client: socket.socket) -> Outcome:
        if not head.node:
            return await self._outcome(head, client)  # The request has no client connection.
        async with Tasks() as tasks:
            sending = tasks.start(self._link.send_from(own))
            outcome = await self._outcome(head, client)
            client.shutdown(socket.SHUT_RDWR)
            await sending
            return outcome

    async def _read(self, sink: socket.socket | None) -> None:
        while (frame := await self._link.receive()) is not None:
            if (reply := self._replies.pop(frame.channel, None)) is not None:
                reply.set_result(frame)
            elif sink is not None and not frame.channel:
                await deliver(frame, sink)

    async def _ask_manager(self, call: BuilderCall) -> bytes:
        channel = next(self._channels)
        self._replies[channel] = asyncio.get_running_loop().create_future()
        reply = self._replies[channel]
        await self._link.send(Kind.CALL, channel, msgspec.json.encode(call))
        frame = await asyncio.shield(reply)
        if frame.kind == Kind.ERROR:
            raise UnavailableError(decode(frame.payload, str))
        return frame.payload

    async def _outcome(self, head: Head, client: socket.socket) -> Outcome:
        request = Request(self._shared, head, client, self._ask_manager)
        try:
            return await self._dispatch(request)
        except SwarmError as error:
            return Outcome(error=error.message, status=error.http_status)
        except ConnectionError:
            return Outcome(error="the client has disconnected")
        except OSError as error:
            return Outcome(error=sentence_of(error, self._shared.places.scratch_dir).message)
        except Exception:
            log.exception("build_request_failed", operation=head.operation)
            return Outcome(error=UNEXPECTED)

    async def _dispatch(self, request: Request) -> Outcome:
        operation = request.head.operation
        match operation:
            case "native":
                await native.serve(request)
            case "classic" if request.head.parameter("version") != "2":
                await classic.serve(request)
            case "classic" | "grpc" | "session":
                from engine.build.buildkit import server  # noqa: PLC0415 -- loads protobuf and h2

                await server.serve(request)
            case "cancel":
                request.cancel(request.head.parameter("id"))
            case "usage":
                return Outcome(records=await cache.usage(self._shared.builder, request.head.listed))
            case "prune":
                return Outcome(records=await cache.prune(self._shared.builder, request.head))
            case "relayed":
                async with linked(request.client, request.head.early) as link:
                    await _Handover(self._shared, link).serve(None)
            case _:
                assert_never(operation)
        return Outcome(tags=tuple(request.built_tags), error=request.failure)
