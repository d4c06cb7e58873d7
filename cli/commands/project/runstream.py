"""The connection of `swarm run` with its task; see `proto.services.runwire`."""

from __future__ import annotations

import contextlib
import os
import sys
import threading
import time

from cli.connection.http import CHUNK_BYTES
from cli.connection.transport import DuplexStream
from cli.errors import CommandError
from cli.output import terminal
from proto.clock import SystemClock
from proto.services.runwire import (
    HEARTBEAT_SECONDS,
    INPUT_FRAMES_MAX,
    SILENCE_SECONDS_MAX,
    SIZE,
    Frame,
    FrameDecoder,
    encode_frame,
)

_CLOCK = SystemClock()
_LOST = "lost the connection to the command, so its node stops it"


class RunStream:
    """Sends input and heartbeats from threads, and writes the output."""

    def __init__(self, stream: DuplexStream) -> None:
        """Begin after the daemon's answer."""
        self._stream = stream
        self._sending = threading.Lock()
        self._credit = threading.Semaphore(INPUT_FRAMES_MAX)
        # None while the user's own reader, such as a pager, holds up the output.
        self._reading_since: float | None = None

    def resize(self) -> None:
        """Send the size of the terminal."""
        with contextlib.suppress(OSError):  # The reader reports the loss of the connection.
            self._send(Frame.RESIZE, SIZE.pack(*terminal.size()))

    def until_exit(self, *, has_input: bool) -> int:
        """Return the exit code.

        Raises:
            CommandError: the command has not started, or the connection is lost.
        """
        for work in (self._beat, self._watch, *([self._send_input] if has_input else [])):
            threading.Thread(target=work, daemon=True).start()
        decoder = FrameDecoder()
        while True:
            for kind, data in decoder.feed(self._read()):
                if kind in {Frame.STDOUT, Frame.STDERR}:
                    output = sys.stderr.buffer if kind == Frame.STDERR else sys.stdout.buffer
                    output.write(data)
                    output.flush()
                elif kind == Frame.ACKNOWLEDGEMENT:
                    self._credit.release()
                elif kind == Frame.ERROR:
                    raise CommandError(data.decode(errors="replace"))
                elif kind == Frame.EXIT:
                    return int(data)

    def _read(self) -> bytes:
        self._reading_since = _CLOCK.monotonic()
        try:
            data = self._stream.read()
        except CommandError as error:
            raise CommandError(_LOST) from error
        self._reading_since = None
        if not data:
            raise CommandError(_LOST)
        return data

    def _send(self, kind: Frame, data: bytes = b"") -> None:
        with self._sending:
            self._stream.write(encode_frame(kind, data))

    def _beat(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                self._send(Frame.HEARTBEAT)
                time.sleep(HEARTBEAT_SECONDS)

    def _watch(self) -> None:
        while (
            since := self._reading_since
        ) is None or _CLOCK.monotonic() < since + SILENCE_SECONDS_MAX:
            time.sleep(HEARTBEAT_SECONDS)
        self._stream.cut()

    def _send_input(self) -> None:
        with contextlib.suppress(OSError):
            try:
                while self._credit.acquire() and (data := os.read(terminal.STDIN, CHUNK_BYTES)):
                    self._send(Frame.INPUT, data)
            finally:
                self._send(Frame.INPUT)
