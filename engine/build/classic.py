"""`POST /build` with an uploaded or remote context, and the output of Docker's classic builder."""

from __future__ import annotations

import asyncio
import codecs
import contextlib
import os
import posixpath
import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from engine.build.archives import read_in_context
from engine.build.contexts import Sender
from engine.build.events import Events
from engine.build.job import Job, Request
from engine.build.link import Tasks
from engine.build.options import (
    flag_of,
    options_of_query,
    registry_config_of,
    registry_key,
    unsupported,
)
from engine.http.transport.frames import json_line, stream_line
from proto.deployments.buildwire import PIECE_BYTES
from proto.deployments.dockerignore import DockerIgnore
from proto.images.references import parse_tagged
from proto.objects import RegistryAuth
from worker.build.api import BuildEvent, BuildResult, StepFinished, StepOutput, StepStarted
from worker.files.beneath import open_plain
from worker.images.work import in_own_thread

_SHORT_ID = slice(len("sha256:"), len("sha256:") + 12)


class HeaderClient:
    """A client that cannot be asked: it has sent its credentials, and has no secrets or agent."""

    def __init__(self, credentials: Mapping[str, RegistryAuth]) -> None:
        self._credentials = credentials

    async def directory_key(self, name: str) -> str:
        """Refuse: the only context is the archive."""
        raise unsupported(f"the context {name} without a session")

    def directory(self, name: str, paths: list[str] | None) -> AbstractAsyncContextManager[Sender]:
        """Refuse: the only context is the archive."""
        del paths
        raise unsupported(f"the context {name} without a session")

    async def secret(self, secret_id: str) -> bytes | None:
        """Have none."""
        del secret_id
        return None

    async def credentials(self, registry: str) -> RegistryAuth | None:
        """Return what the header has for a registry."""
        return self._credentials.get(registry_key(registry))

    async def has_agent(self, agent_id: str) -> bool:
        """Have none."""
        del agent_id
        return False

    async def forward_agent(
        self, agent_id: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Refuse."""
        del reader, writer
        raise unsupported(f"the SSH agent {agent_id} without a session")


async def received(client: socket.socket) -> AsyncIterator[bytes]:
    """Yield the body of the request."""
    while data := await asyncio.get_running_loop().sock_recv(client, PIECE_BYTES):
        yield data


async def serve(request: Request) -> None:
    """Build. The daemon sends an error that this raises: as the response, or as its last line."""
    head, events, loop = request.head, Events(), asyncio.get_running_loop()
    options, is_quiet = options_of_query(head), flag_of(head.parameter("q"))
    if head.parameter("outputs") not in {"", "null", "[]"}:
        raise unsupported("outputs with the classic builder", "use buildx or swarm build")
    client = HeaderClient(registry_config_of(head.headers.get("x-registry-config", "")))

    async def show() -> None:
        output = _Output()
        while taken := await events.take():
            texts = () if is_quiet else (output.text_of(event) for _, event in taken)
            lines = (json_line({"stream": text}) for text in texts if text)
            await loop.sock_sendall(request.client, b"".join(lines))

    async with Job(request, options, client, events) as job, Tasks() as tasks:
        if options.remote:
            await job.fetch_context()
            job.read_dockerfile()
        else:
            directory = await job.receive_archive(received(request.client))
            job.read_dockerfile()
            name = job.options.request.dockerfile_name
            await in_own_thread(lambda _: _remove_ignored(directory, name), directory)
        showing = tasks.start(show())
        building = tasks.start(request.cancelable(head.parameter("buildid"), job.build()))
        building.add_done_callback(lambda _: events.close())
        await showing
        result = await building
        await loop.sock_sendall(request.client, _last_lines(result, is_quiet=is_quiet))


def _remove_ignored(directory: Path, dockerfile: str) -> None:
    """Remove the two files that clients send even if `.dockerignore` excludes them."""
    rules = DockerIgnore.parse(read_in_context(directory, ".dockerignore") or b"")
    with contextlib.ExitStack() as stack:
        root = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        stack.callback(os.close, root)
        for path in {".dockerignore", posixpath.normpath(f"/{dockerfile}").lstrip("/")}:
            if rules.excludes(path):
                folder, name = posixpath.split(path)
                # A path through a link names a file that the client has sent under another one.
                with contextlib.suppress(OSError):
                    parent = open_plain(root, folder or ".", os.O_PATH | os.O_DIRECTORY)
                    stack.callback(os.close, parent)
                    os.unlink(name, dir_fd=parent)


class _Output:
    """Converts events to text."""

    def __init__(self) -> None:
        self._instructions: set[int] = set()
        self._decoders: dict[tuple[int, bool], codecs.IncrementalDecoder] = {}
        self._is_in_line = False

    def text_of(self, event: BuildEvent) -> str:
        match event:
            case StepStarted() if event.number:
                self._instructions.add(event.step)
                return self._line(f"Step {event.number}/{event.total} : {event.text}")
            case StepFinished(cached=True) if event.step in self._instructions:
                return self._line(" ---> Using cache")
            case StepStarted() | StepFinished():
                return ""
            case StepOutput():
                new = codecs.getincrementaldecoder("utf-8")("replace")
                decoder = self._decoders.setdefault((event.step, event.is_stderr), new)
                text = decoder.decode(event.data)
                self._is_in_line = not text.endswith("\n") if text else self._is_in_line
                return text
            case _:
                return self._line(f"[Warning] {event.text}")

    def _line(self, text: str) -> str:
        start, self._is_in_line = "\n" if self._is_in_line else "", False
        return f"{start}{text}\n"


def _last_lines(result: BuildResult, *, is_quiet: bool) -> bytes:
    if is_quiet:
        return stream_line(result.image_id)
    # docker-py takes the last line that ends in a digest or an ID for the image's.
    lines = [stream_line(result.note)] if result.note else []
    lines.append(json_line({"aux": {"ID": result.image_id}}))
    lines.append(stream_line(f"Successfully built {result.image_id[_SHORT_ID]}"))
    names = dict.fromkeys(parse_tagged(tag).familiar for tag in result.tags)
    lines += [stream_line(f"Successfully tagged {name}") for name in names]
    return b"".join(lines)
