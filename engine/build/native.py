"""`POST /build/v1`, the protocol of `swarm build`: the builder calls the client for its inputs."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import itertools
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import msgspec

from engine.build.contexts import Pieces
from engine.build.events import Events, title_of
from engine.build.export import tar_of
from engine.build.job import Job, Request
from engine.build.link import Link, Tasks, linked, until_closed
from engine.build.listing import check_count
from engine.build.options import NativeOptions, credentials_of, options_of_native
from engine.convert.common import Json
from proto.deployments.buildwire import (
    PIECE_BYTES,
    FileEntry,
    Frame,
    Kind,
    decode_pieces,
    encode_json,
)
from proto.errors import DockerfileError, InvalidError, SwarmError
from proto.objects import RegistryAuth
from worker.build.api import BuildEvent, BuildResult, StepFinished, StepOutput, StepStarted

FRAMES_QUEUED_MAX = 8
"""How many frames of a call may wait; then the connection is not read."""


async def serve(request: Request) -> None:
    """Build, and send the result or the error as the last frame."""
    async with linked(request.client, request.head.early) as link:
        first = await link.receive()
        if first is None:
            return
        try:
            client = _Client(link, _converted(first.json(), NativeOptions))
            await until_closed(_build(request, client, link), client.read())
        except SwarmError as error:
            request.failure = error.message
            failure: Json = {"Error": error.message}
            if isinstance(error, DockerfileError):
                failure |= {"FirstLine": error.first_line, "LastLine": error.last_line}
            await link.send(Kind.RESULT, 0, encode_json(failure))


async def _build(request: Request, client: _Client, link: Link) -> None:
    given, events = client.options, Events()
    options = options_of_native(given, request.head.query.get("t", ()))

    async def build(job: Job) -> BuildResult:
        if given.remote == "-":
            with events.step("[internal] load build context"):
                async with client.call("Archive") as call:
                    await job.receive_archive(call.data())
        elif given.remote:
            await job.fetch_context()
        if given.dockerfile is None:
            if not given.remote:
                raise InvalidError("the client has sent no Dockerfile")
            job.read_dockerfile()
        return await job.build(
            client.export if given.exports else None, keeps_image=given.keeps_image
        )

    async with Job(request, options, client, events) as job, Tasks() as tasks:
        building = tasks.start(build(job))
        building.add_done_callback(lambda _: events.close())
        while taken := await events.take():
            await link.send(Kind.EVENTS, 0, encode_json([_event_json(*event) for event in taken]))
        result = await building
    last = {
        "ID": result.image_id,
        "Digest": result.digest,
        "Tags": result.tags,
        "Published": result.published,
        "Note": result.note,
    }
    await link.send(Kind.RESULT, 0, encode_json(last))


def _event_json(time: float, event: BuildEvent) -> Json:
    match event:
        case StepStarted():
            fields: Json = {"Name": title_of(event), "Metadata": event.is_metadata}
            return {"Type": "started", "Time": time, "Step": event.step, **fields}
        case StepOutput():
            data = base64.b64encode(event.data).decode()
            return {"Type": "output", "Time": time, "Step": event.step, "Data": data}
        case StepFinished():
            fields = {"Cached": event.cached, "CacheMiss": event.cache_miss, "Error": event.error}
            return {"Type": "finished", "Time": time, "Step": event.step, **fields}
        case _:
            return {"Type": "warning", "Time": time, "Text": event.text}


def _converted[T](value: Any, wanted: type[T]) -> T:
    try:
        return msgspec.convert(value, wanted)
    except msgspec.ValidationError as error:
        raise InvalidError(f"the client has sent an invalid message: {error}") from None


class _Call:
    """One call to the client; as a `Sender`, that for a directory."""

    def __init__(self, link: Link, channel: int) -> None:
        self._link = link
        self._channel = channel
        self.frames: asyncio.Queue[Frame] = asyncio.Queue(FRAMES_QUEUED_MAX)

    async def send(self, kind: Kind, payload: bytes = b"") -> None:
        await self._link.send(kind, self._channel, payload)

    async def receive(self) -> Frame:
        frame = await self.frames.get()
        if frame.kind == Kind.ERROR:
            raise InvalidError(_converted(frame.json(), str))
        return frame

    async def data(self) -> AsyncIterator[bytes]:
        while (frame := await self.receive()).kind == Kind.DATA:
            if frame.payload:
                yield frame.payload

    async def listing(self) -> list[FileEntry]:
        entries: list[FileEntry] = []
        while (frame := await self.receive()).kind == Kind.DATA:
            entries += _converted(frame.json(), list[FileEntry])
            check_count(len(entries))
        return entries

    async def contents(self, indexes: Sequence[int]) -> Pieces:
        if indexes:
            await self.send(Kind.DATA, encode_json(indexes))
            async for payload in self.data():
                yield decode_pieces(payload)


class _Client:
    """`swarm build`, as a `job.Client`."""

    def __init__(self, link: Link, options: NativeOptions) -> None:
        self.options = options
        self._link = link
        self._channels = itertools.count(1)
        self._calls: dict[int, _Call] = {}

    async def read(self) -> None:
        """Pass frames to their calls until the client disconnects."""
        while (frame := await self._link.receive()) is not None:
            if (call := self._calls.get(frame.channel)) is not None:
                await call.frames.put(frame)

    @contextlib.asynccontextmanager
    async def call(self, method: str, **arguments: object) -> AsyncIterator[_Call]:
        channel = next(self._channels)
        call = self._calls[channel] = _Call(self._link, channel)
        try:
            await call.send(Kind.CALL, encode_json({"Method": method, **arguments}))
            yield call
        finally:
            del self._calls[channel]
            while not call.frames.empty():
                call.frames.get_nowait()  # `read` may be waiting for room.
            self._link.post(Kind.END, channel)

    async def _ask(self, method: str, name: str) -> Any:
        async with self.call(method, Name=name) as call:
            return (await call.receive()).json()

    async def directory_key(self, name: str) -> str:
        return self.options.keys.get(name, "")

    def directory(
        self, name: str, paths: list[str] | None
    ) -> contextlib.AbstractAsyncContextManager[_Call]:
        return self.call("Directory", Name=name, Paths=paths, SkipsGone=True)

    async def secret(self, secret_id: str) -> bytes | None:
        found = await self._ask("Secret", secret_id)
        return None if found is None else _converted(found, bytes)

    async def credentials(self, registry: str) -> RegistryAuth | None:
        return credentials_of(_converted(await self._ask("Credentials", registry), dict[str, Any]))

    async def has_agent(self, agent_id: str) -> bool:
        return _converted(await self._ask("HasAgent", agent_id), bool)

    async def forward_agent(
        self, agent_id: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        async with self.call("Agent", Name=agent_id) as call, Tasks() as tasks:

            async def send() -> None:
                while data := await reader.read(PIECE_BYTES):
                    await call.send(Kind.DATA, data)
                await call.send(Kind.END)

            tasks.spawn(send())
            async for data in call.data():
                writer.write(data)
                await writer.drain()

    async def export(self, root: Path) -> None:
        """Send the result's files, and wait until the client has stored them."""
        async with self.call("Export") as call:
            for piece in tar_of(root):
                await call.send(Kind.DATA, piece)
                await asyncio.sleep(0)
                if not call.frames.empty():
                    break  # The client has failed.
            await call.send(Kind.END)
            await call.receive()
