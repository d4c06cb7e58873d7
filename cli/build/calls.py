"""Answers the builder's calls for files, secrets, credentials and SSH agents."""

from __future__ import annotations

import binascii
import contextlib
import socket
import threading
from collections.abc import Callable, Iterator, Mapping
from queue import Queue
from typing import Any

from cli.build.options import Output
from cli.build.sources import Sources
from cli.errors import CommandError
from proto.deployments.buildwire import PIECE_BYTES, Frame, Kind, encode_frame, encode_json
from proto.errors import SwarmError
from proto.text import system_reason

FRAMES_QUEUED_MAX = 16
_ENTRIES_PER_FRAME = 1000


class _Call:
    def __init__(self, channel: int, write: Callable[[bytes], None]) -> None:
        self._channel = channel
        self._write = write
        self.frames: Queue[Frame] = Queue(FRAMES_QUEUED_MAX)
        self.has_ended = False

    def send(self, kind: Kind, payload: bytes = b"") -> None:
        self._write(encode_frame(kind, self._channel, payload))

    def reply(self, value: object) -> None:
        self.send(Kind.REPLY, encode_json(value))

    def received(self) -> Iterator[Frame]:
        """Yield the builder's data until it ends its direction."""
        while not self.has_ended:
            frame = self.frames.get()
            self.has_ended = frame.kind != Kind.DATA
            if not self.has_ended:
                yield frame


class Calls:
    """The open calls of one build. Each has a thread."""

    def __init__(
        self,
        write: Callable[[bytes], None],
        sources: Sources,
        agents: Mapping[str, str],
        output: Output | None,
    ) -> None:
        """Begin without calls; `write` sends to the builder, and `agents` has sockets by ID."""
        self._unlocked_write = write
        self._lock = threading.Lock()
        self._sources = sources
        self._agents = agents
        self._output = output
        self._open: dict[int, _Call] = {}

    def take(self, frame: Frame) -> None:
        """Start a call, or pass a frame to one."""
        if frame.kind == Kind.CALL:
            call = self._open[frame.channel] = _Call(frame.channel, self._write)
            threading.Thread(target=self._serve, args=(call, frame.json()), daemon=True).start()
        elif frame.channel in self._open:
            self._open[frame.channel].frames.put(frame)
            if frame.kind == Kind.END:
                del self._open[frame.channel]

    def close(self) -> None:
        """Let all threads end."""
        for channel in tuple(self._open):
            self.take(Frame(Kind.END, channel, b""))

    def _write(self, data: bytes) -> None:
        try:
            with self._lock:
                self._unlocked_write(data)
        except OSError as error:
            raise ConnectionResetError from error

    def _serve(self, call: _Call, asked: Mapping[str, Any]) -> None:
        reason = "swarm has failed to answer the builder"
        try:
            self._answer(call, asked)
            reason = ""
        except SwarmError as error:
            reason = error.message
        except OSError as error:
            reason = f"{error.filename or asked['Method']}: {system_reason(error)}"
        finally:
            # The thread that reads the connection reports its loss.
            with contextlib.suppress(ConnectionError):
                if reason:
                    call.send(Kind.ERROR, encode_json(reason))
            for _ in call.received():
                pass

    def _answer(self, call: _Call, asked: Mapping[str, Any]) -> None:
        name = asked.get("Name", "")
        match asked["Method"]:
            case "Directory":
                self._send_directory(
                    call, name, asked["Paths"], skips_gone=asked.get("SkipsGone", False)
                )
            case "Archive":
                for data in self._sources.archive():
                    call.send(Kind.DATA, data)
                call.send(Kind.END)
            case "Secret":
                secret = self._sources.secrets.get(name)
                call.reply(None if secret is None else base64_of(secret))
            case "Credentials":
                from cli.connection import registry  # noqa: PLC0415 -- only for pulls and pushes

                call.reply(registry.stored(registry.key_of(name)))
            case "HasAgent":
                call.reply(name in self._agents)
            case "Agent" if name in self._agents:
                _forward(call, self._agents[name])
            case "Export" if self._output is not None:
                from cli.build.output import store_output  # noqa: PLC0415 -- only with --output

                store_output(self._output, (frame.payload for frame in call.received()))
                call.reply(None)
            case method:
                raise CommandError(f"this client cannot answer the builder's call {method}")

    def _send_directory(
        self, call: _Call, name: str, patterns: list[str] | None, *, skips_gone: bool
    ) -> None:
        directory = self._sources.directories.get(name)
        listing = [] if directory is None else directory.listing(patterns)
        if directory is not None:
            directory.sent.append((patterns, listing))
        for start in range(0, len(listing), _ENTRIES_PER_FRAME):
            call.send(Kind.DATA, encode_json(listing[start : start + _ENTRIES_PER_FRAME]))
        call.send(Kind.END)
        wanted = next(call.received(), None)
        if wanted is not None and directory is not None:
            files = ((i, listing[i][0]) for i in wanted.json())
            for payload in directory.contents(files, skips_gone=skips_gone):
                call.send(Kind.DATA, payload)
            call.send(Kind.END)


def base64_of(data: bytes) -> str:
    """Return bytes as JSON has them."""
    return binascii.b2a_base64(data, newline=False).decode()


def _forward(call: _Call, path: str) -> None:
    with socket.socket(socket.AF_UNIX) as agent:
        agent.connect(path)

        def send_answers() -> None:
            with contextlib.suppress(OSError):  # Either side has closed the connection.
                while data := agent.recv(PIECE_BYTES):
                    call.send(Kind.DATA, data)
            with contextlib.suppress(ConnectionError):
                call.send(Kind.END)

        answering = threading.Thread(target=send_answers, daemon=True)
        answering.start()
        for frame in call.received():
            agent.sendall(frame.payload)
        agent.shutdown(socket.SHUT_WR)
        answering.join()
