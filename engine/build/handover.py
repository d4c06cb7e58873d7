"""The daemon's side of a build: hands a request to this node's builder process or to another's.

The daemon reads nothing of a build, but tells the builder its rights. For another node's builder it
carries the client's data over the relay, lets it read base images from the cluster's store, and
publishes its images.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Collection
from http import HTTPStatus

import msgspec
from aiohttp import web

from engine.build.link import (
    Authorize,
    BuilderCall,
    Grant,
    Head,
    Link,
    Outcome,
    Publish,
    Published,
    Tasks,
    decode,
    deliver,
    linked,
)
from engine.build.rights import PUBLISH, authorized, build_access
from engine.gate.call import CALL
from engine.gate.rights import rights_of
from engine.http.requests import image_backend_of, relay_backend_of
from engine.interfaces.backend import ImageBackend
from engine.nodes.relay.relayupload import ANSWER_BYTES_MAX
from proto.deployments.buildwire import Frame, Kind
from proto.errors import SwarmError, UnavailableError
from proto.ids import ImageID
from proto.images.references import parse_reference
from proto.objects import Node
from worker.build.daemon import refusal_of
from worker.build.supervisor import BuildSupervisor
from worker.images.state import BUILD

RELAY_PATH = "/build/v1/relay"
CALLS_MAX = 64
"""How many calls another node's builder may have open on one link."""


class LocalBuilder:
    """This node's builder process."""

    def __init__(self, connected: socket.socket, request: web.Request | None = None) -> None:
        """Build with the rights of a request's caller; without one, with an administrator's."""
        self._request = request
        self._socket = connected

    async def run(self, head: Head, client: socket.socket | None = None) -> Outcome:
        """Hand a request over, and wait for its end.

        Raises:
            UnavailableError: the process has ended.
        """
        frame = None
        with contextlib.suppress(ConnectionError):  # It is reported below.
            socket.send_fds(self._socket, [b"\0"], [] if client is None else [client.fileno()])
            async with linked(self._socket) as link:
                await link.send(Kind.CALL, 0, msgspec.json.encode(head))
                while (frame := await link.receive()) is not None and frame.kind == Kind.CALL:
                    reply = authorized(self._request, None, decode(frame.payload, Authorize))
                    await link.send(Kind.REPLY, frame.channel, msgspec.json.encode(reply))
        if frame is None or frame.kind == Kind.CALL:
            raise UnavailableError("the builder process has stopped: see the daemon's log")
        return decode(frame.payload, Outcome)


class RemoteBuilder:
    """The builder process of another node."""

    def __init__(
        self,
        backend: ImageBackend,
        node: Node,
        link: Link,
        tags: Collection[str] | None,
        request: web.Request | None = None,
    ) -> None:
        """Begin with an open link. The node may publish only `tags`, or those of gRPC calls."""
        self._request = request
        self._backend = backend
        self._node = node
        self._link = link
        self._tags = tags or ()
        self._free_calls = asyncio.Semaphore(CALLS_MAX)
        self._granted: set[str] = set()
        self._grants = contextlib.ExitStack()

    async def run(self, head: Head, client: socket.socket | None = None) -> Outcome:
        """Hand a request over, and carry the client's data until it ends.

        Raises:
            UnavailableError: the connection with the node broke.
        """
        name = name_of(self._node)
        head = msgspec.structs.replace(head, node=name)
        watch = None
        if head.operation == "grpc":
            from engine.build.buildkit.asked import AskedNames  # noqa: PLC0415 -- loads protobuf

            asked = AskedNames()
            asked.feed(head.early)
            self._tags, watch = asked.names, asked.feed
        await self._link.send(Kind.CALL, 0, msgspec.json.encode(head))
        async with contextlib.AsyncExitStack() as stack:
            stack.enter_context(self._grants)
            tasks = await stack.enter_async_context(Tasks())
            if client is not None:
                tasks.spawn(self._link.send_from(client, watch))
            while (frame := await self._link.receive()) is not None:
                if frame.kind == Kind.RESULT:
                    return decode(frame.payload, Outcome)
                if frame.kind == Kind.CALL:
                    await self._free_calls.acquire()
                    tasks.spawn(self._reply(frame, fetches=head.operation != "native"))
                elif client is not None:
                    await deliver(frame, client)
        raise UnavailableError(f"lost the connection to the builder on node {name}")

    async def _reply(self, call: Frame, *, fetches: bool) -> None:
        try:
            asked: BuilderCall = decode(call.payload, BuilderCall)  # type: ignore[arg-type]  # a union
            reply: object
            if isinstance(asked, Authorize):
                reply = authorized(self._request, self._node, asked)
            elif isinstance(asked, Grant):
                reply = await self._grant(asked)
            else:
                reply = await self._publish(asked, fetches=fetches)
            await self._link.send(Kind.REPLY, call.channel, msgspec.json.encode(reply))
        except SwarmError as error:
            await self._link.send(Kind.ERROR, call.channel, msgspec.json.encode(error.message))
        finally:
            self._free_calls.release()

    async def _grant(self, asked: Grant) -> str:
        """Let the node read a base image until the request ends."""
        store, reference = self._backend.cluster_images, asked.reference
        digest = await store.digest_of(
            reference, build_access(self._request, self._node, asked.label)
        )
        if digest and digest not in self._granted:
            self._granted.add(digest)
            self._grants.enter_context(store.granted(self._node.id, digest))
        return digest and parse_reference(reference).with_digest(digest).familiar

    async def _publish(self, built: Publish, *, fetches: bool) -> Published:
        """Publish the node's image, and copy it here unless only the store needs it.

        Docker's clients expect it on the node that they asked. So does everybody for a name that is
        not in the store, or that means an older image here.
        """
        if not all(name in self._tags for name in built.names):
            raise UnavailableError(f"node {name_of(self._node)} has built other tags than asked")
        store = self._backend.cluster_images
        access = build_access(self._request, self._node, built.label).only_own()
        if self._request is not None and not built.is_local:
            rights_of(self._request).require(PUBLISH, access.collection)
        names = () if built.is_local else built.names
        publications = await store.publish(names, self._node.id, access)
        is_published = not built.is_local and all(each.digest for each in publications)
        if fetches or not is_published or any(map(self._backend.images.has, built.names)):
            stored = next(
                (f"{each.name}@{each.digest}" for each in publications if each.digest), None
            )
            image_id = None if stored is None else await store.fetch(stored)
            if image_id != built.image_id:
                await store.copy_from(self._node.id, built.image_id)
            images = self._backend.images.within(access)
            await images.adopt(ImageID(built.image_id))
            for name in built.names:
                await images.tag(built.image_id, name, origin=BUILD)
            entered = [each.name for each in publications if each.digest]
            await images.mark_published(entered, built.image_id)
        note = "\n".join(publication.message for publication in publications)
        return Published(is_published, note, refusal_of(publications))


def name_of(node: Node) -> str:
    """Return what messages call a node."""
    return node.description.hostname or node.id


@contextlib.asynccontextmanager
async def opened_builder(
    request: web.Request, node: Node | None, tags: Collection[str] | None = None
) -> AsyncIterator[LocalBuilder | RemoteBuilder]:
    """Connect with the builder of another node or, for None, of this one, for one request.

    Raises:
        UnavailableError: it cannot be started or reached.
    """
    backend = image_backend_of(request)
    if node is not None:
        async with _relayed(request, node) as link:
            yield RemoteBuilder(backend, node, link, tags, request)
        return
    async with open_local_builder(backend.builds, request) as builder:
        yield builder


@contextlib.asynccontextmanager
async def open_local_builder(
    builds: BuildSupervisor, request: web.Request | None = None
) -> AsyncIterator[LocalBuilder]:
    """Connect with this node's builder, for one request; raises as `opened_builder`."""
    async with builds.use() as path:
        with socket.socket(socket.AF_UNIX) as connected:
            connected.setblocking(False)
            try:
                await asyncio.get_running_loop().sock_connect(connected, str(path))
            except OSError as error:
                raise UnavailableError(f"cannot reach the builder process: {error}") from error
            yield LocalBuilder(connected, request)


@contextlib.asynccontextmanager
async def _relayed(request: web.Request, node: Node) -> AsyncIterator[Link]:
    from engine.nodes.relay import client, messages  # noqa: PLC0415 -- loads h11

    backend = relay_backend_of(request)
    first = messages.encode_request("POST", RELAY_PATH, request[CALL].voucher(backend.node_id))
    connection = await backend.connect_node_by_id(node.id)
    async with client.open_socket(connection, first) as own, linked(own) as link:
        await _check_response(link.reader, name_of(node))
        yield link


async def _check_response(reader: asyncio.StreamReader, name: str) -> None:
    from engine.nodes.relay import client, messages  # noqa: PLC0415 -- loads h11

    try:
        response = await client.read_response(reader)
        if response.status == HTTPStatus.OK:
            return
        reason = messages.parse_error_message(await response.read(ANSWER_BYTES_MAX))
    except UnavailableError as error:
        reason = error.message
    raise UnavailableError(f"cannot build on node {name}: {reason}")
