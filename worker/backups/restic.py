"""Runs restic on a repository that is a socket, on which a manager speaks HTTP/2.

Source: restic's manual, "Other Services via rclone" and "Scripting"; versions 0.14 to 0.18.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import shutil
import socket
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import NamedTuple, override

import msgspec

from proto.errors import PreconditionError, RuntimeFailedError, SwarmError
from proto.system.waiting import cancel_tasks
from proto.text import printable
from worker.backups import pump
from worker.backups.activity import (
    note_progress,
)
from worker.backups.messages import Snapshot
from worker.backups.retries import find_lasting_error
from worker.children import end_tool, kill_child, start_tool

Connect = Callable[[], AbstractAsyncContextManager[socket.socket]]
Feed = Callable[[asyncio.StreamWriter], Awaitable[None]]
Consume = Callable[[asyncio.StreamReader], Awaitable[None]]
Report = Callable[[int, int], None]

DIRECTORY = "backups"
"""The folder in the state directory with restic's cache and temporary files, both encrypted."""
DUMP_NAME = "dump"
PIECE_BYTES = 1 << 18
VANISHED = "files were deleted while they were being read"
_INCOMPLETE = 3
# restic 0.14 writes the number of the error, and 0.18 its text. For 0.16, see `_has_vanished`.
_MISSING_FILE = re.compile(rb'("Err":2|: no such file or directory")\}')
_PIPE_URL = re.compile(r'(?:[A-Za-z]+ )?"http://localhost/[^"]*"')
_STACK_FRAME = re.compile(rb"\t\S+\.(?:go|s):\d+")
_LINES_MAX, _LINE_CHARACTERS_MAX = 20, 400
_SPARSE_VERSION = (0, 15)
# A container may replace a folder by a link while it is read. Without `nosymfollow`, restic would
# then back up the node's files.
_IN_SAFE_MOUNT = (
    *("unshare", "--mount", "--propagation", "slave", "sh", "-c"),
    'mount -n --bind -o ro,nosymfollow "$0" "$0" && exec "$@"',
)


class _Line(msgspec.Struct):
    """A line of `restic backup --json`."""

    message_type: str = ""
    item: str = ""
    bytes_done: int = 0
    total_bytes: int = 0
    snapshot_id: str = ""
    data_added: int = 0
    total_bytes_processed: int = 0


class ErrorLines:
    """The end of a program's error output."""

    def __init__(self) -> None:
        """Begin without any."""
        self.lines: deque[str] = deque(maxlen=_LINES_MAX)

    async def read(
        self, stream: asyncio.StreamReader, on_line: Callable[[str], None] | None = None
    ) -> None:
        """Read a stream to its end."""
        rest = b""
        while piece := await stream.read(PIECE_BYTES):
            *lines, rest = (rest[-PIECE_BYTES:] + piece).split(b"\n")
            for line in filter(bytes.strip, lines):
                self._add(line, on_line)
        if rest.strip():
            self._add(rest, on_line)

    def _add(self, line: bytes, on_line: Callable[[str], None] | None) -> None:
        self.lines.append(printable(line.decode(errors="replace").strip(), _LINE_CHARACTERS_MAX))
        if on_line is not None:
            on_line(self.lines[-1])

    def summarize(self) -> str:
        """Return the line that most likely names the cause."""
        fatal = [line for line in self.lines if "Fatal: " in line]
        if fatal and "There were " in fatal[-1]:  # A restore has named the causes before.
            fatal += (line for line in self.lines if line.startswith("ignoring error"))
        return (
            (fatal or list(self.lines) or ["it gave no reason"])[-1]
            .removeprefix("Fatal: ")
            .removeprefix("ignoring ")
        )


class _ResticErrors(ErrorLines):
    """Judges each error about a file as it arrives, since only the last lines are kept."""

    unread = lasting = ""

    def __init__(self, source: Path | None = None) -> None:
        super().__init__()
        self._source = source

    def _has_vanished(self, line: bytes) -> bool:
        if self._source is None or b'"error":{},' not in line:
            return _MISSING_FILE.search(line) is not None
        # restic 0.16 wraps the error in one that is empty in JSON, so only the file can tell.
        # Source: Archiver.error in internal/archiver/archiver.go of 0.16.4.
        try:
            item = msgspec.json.decode(line, type=_Line).item
            # Bytes that are not UTF-8 have been replaced, and such a name cannot be looked up.
            if "\ufffd" not in item and Path(item).is_relative_to(self._source.resolve()):
                Path(item).lstat()
        except (OSError, ValueError, msgspec.DecodeError) as error:
            return isinstance(error, FileNotFoundError)
        return False

    @override
    def _add(self, line: bytes, on_line: Callable[[str], None] | None) -> None:
        if self.lines and _STACK_FRAME.fullmatch(line):
            self.lines.pop()  # The frame's function. A stack trace follows the error's text.
            return
        super()._add(line, on_line)
        if b'"message_type":"error"' in line and self.unread in {"", VANISHED}:
            self.unread = VANISHED if self._has_vanished(line) else self.lines[-1]

    @override
    def summarize(self) -> str:
        return _PIPE_URL.sub(
            "the backup target has not responded", self.lasting or super().summarize()
        )


class Outcome(NamedTuple):
    """A snapshot, and why it lacks files: `VANISHED`, or the first other error."""

    snapshot: Snapshot
    unread: tuple[str, ...]


def find_missing_program(*names: str) -> str:
    """Say which of some programs this node lacks; "" if it has all."""
    missing = " ".join(name for name in names if shutil.which(name) is None)
    return missing and f"it lacks a program for backups: run apt install {missing} there"


class Restic:
    """The commands for one repository. Each run opens a connection of its own."""

    def __init__(self, state_dir: Path, password: str, connect: Connect) -> None:
        """Raise `PreconditionError` if restic is not installed."""
        if missing := find_missing_program("restic"):
            raise PreconditionError(missing)
        self._directory = state_dir / DIRECTORY
        self._password = password
        self._connect = connect
        self.pid = 0
        self.cache: Path | None = self._directory / "cache"
        """A cache can hide that the target has lost a file."""

    async def run(
        self,
        *arguments: str,
        feed: Feed | None = None,
        consume: Consume | None = None,
        source: Path | None = None,
    ) -> tuple[str, ...]:
        """Run a command; return the errors about files of `source` that it could not read.

        If `feed` fails, restic is killed before its input ends, so that it stores no snapshot.
        It is also killed if `consume` returns before the end of the output.

        Raises:
            RuntimeFailedError: restic has failed.
        """
        self._directory.mkdir(mode=0o700, exist_ok=True)
        errors = _ResticErrors(source)
        async with self._connect() as repository:
            process = await self._start(arguments, repository, source)
            assert process.stderr is not None

            def give_up(line: str) -> None:
                is_reading = "--no-lock" in arguments and process.returncode is None
                if is_reading and not errors.lasting and (reason := find_lasting_error(line)):
                    errors.lasting = reason
                    kill_child(process)  # After SIGINT, the check of restic 0.18 can hang.

            reading = asyncio.create_task(errors.read(process.stderr, give_up))
            try:
                if not await _communicate(process, feed, consume or _discard):
                    return ()
                await reading
                code = await process.wait()
            finally:
                reading.cancel()
                with contextlib.suppress(OSError):  # This ends `pump`.
                    repository.shutdown(socket.SHUT_RDWR)
                await end_tool(process)
        if code == _INCOMPLETE and source is not None:
            return (errors.unread or errors.summarize(),)
        if code or errors.lasting:
            raise RuntimeFailedError(f"restic {arguments[0]} has failed: {errors.summarize()}")
        return ()

    async def _start(
        self, arguments: Sequence[str], repository: socket.socket, source: Path | None
    ) -> asyncio.subprocess.Process:
        repository.setblocking(True)
        number = repository.fileno()
        # restic splits the option at commas and quotes, so the paths are in variables.
        pipe = f"rclone.program=sh -c 'IFS=; set -f; exec $SWARM_PYTHON -SP $SWARM_PUMP {number}'"
        caching = "--no-cache" if self.cache is None else "--cleanup-cache"
        command = ("restic", "--option", pipe, caching, *arguments)
        variables = {
            "RESTIC_REPOSITORY": "rclone:manager",
            "RESTIC_PASSWORD": self._password,
            "RESTIC_CACHE_DIR": str(self.cache or ""),
            "RESTIC_PROGRESS_FPS": "1",
            "SWARM_PUMP": pump.__file__,
            "SWARM_PYTHON": sys.executable,
            "TMPDIR": str(self._directory),
        }
        process = await start_tool(
            command if source is None else (*_IN_SAFE_MOUNT, str(source), *command),
            variables,
            descriptors=(number,),
            cwd=Path("/") if source is None else source.parent,
        )
        self.pid = process.pid
        return process

    async def save_directory(self, source: Path, parent: str, report: Report) -> Outcome:
        """Back up a directory or a file; the snapshot has it under its last name."""
        options = ("--parent", parent) if parent else ("--force",)
        name = f"./{source.name}" if source.name.startswith("-") else source.name
        return await self._save((*options, name), report, source=source)

    async def save_stream(self, feed: Feed, report: Report) -> Snapshot:
        """Back up what a function writes, as the file `DUMP_NAME`."""
        options = ("--force", "--stdin", "--stdin-filename", DUMP_NAME)
        return (await self._save(options, report, feed=feed)).snapshot

    async def _save(
        self,
        options: Sequence[str],
        report: Report,
        *,
        source: Path | None = None,
        feed: Feed | None = None,
    ) -> Outcome:
        summary = _Line()

        async def consume(output: asyncio.StreamReader) -> None:
            nonlocal summary
            async for text in output:
                if text.startswith(b"{"):
                    line = msgspec.json.decode(text.decode(errors="replace"), type=_Line)
                    if line.message_type == "summary":
                        summary = line
                    elif line.message_type == "status":
                        report(line.bytes_done, line.total_bytes)

        arguments = ("backup", "--json", "--host", "swarm", *options)
        unread = await self.run(*arguments, feed=feed, consume=consume, source=source)
        if not summary.snapshot_id:
            raise RuntimeFailedError("restic backup has not named its snapshot")
        snapshot = Snapshot(
            id=summary.snapshot_id,
            size_bytes=summary.total_bytes_processed,
            added_bytes=summary.data_added,
        )
        return Outcome(snapshot, unread)

    async def measure_snapshot(self, snapshot: str, mode: str) -> int:
        """Return a snapshot's size by a mode of `restic stats`, which reads no file's data."""
        sizes: list[int] = []

        async def consume(output: asyncio.StreamReader) -> None:
            sizes.extend(map(int, re.findall(rb'"total_size":([0-9]+)', await output.read())))

        await self.run("stats", "--no-lock", "--json", "--mode", mode, snapshot, consume=consume)
        if not sizes:
            raise RuntimeFailedError("restic stats has not named a size")
        return sizes[-1]

    async def read_stream(self, snapshot: str, consume: Consume) -> None:
        """Pass on what `save_stream` has stored."""
        await self.run("dump", "--no-lock", snapshot, f"/{DUMP_NAME}", consume=consume)


async def restores_holes() -> bool:
    """Tell whether this restic has `restore --sparse`."""
    process = await start_tool(("restic", "version"), {})
    try:
        output, _ = await process.communicate()
    finally:
        await end_tool(process)
    found = re.search(rb"restic ([0-9]+)\.([0-9]+)", output)
    return found is not None and (int(found[1]), int(found[2])) >= _SPARSE_VERSION


async def copy_stream(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> int:
    """Copy a stream to its end, and return its size; the sink stays open."""
    size = 0
    while piece := await source.read(PIECE_BYTES):
        size += len(piece)
        note_progress()
        sink.write(piece)
        await sink.drain()
    return size


def count_written_bytes(pid: int) -> int:
    """Return how much a process has written; 0 once it has ended."""
    try:
        found = re.search(r"wchar: ([0-9]+)", Path(f"/proc/{pid}/io").read_text())
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return 0
    return int(found[1]) if found else 0


async def _discard(output: asyncio.StreamReader) -> None:
    while await output.read(PIECE_BYTES):
        pass


async def _communicate(
    process: asyncio.subprocess.Process, feed: Feed | None, consume: Consume
) -> bool:
    """Tell whether the output was read to its end; raise the error of either function."""
    sink, output = process.stdin, process.stdout
    assert sink is not None
    assert output is not None

    async def write() -> None:
        try:
            if feed is not None:
                await feed(sink)
        except ConnectionError:
            if not sink.is_closing():
                raise
            return  # restic has ended, and its exit code tells why.
        sink.close()

    async def read() -> None:
        try:
            await consume(output)
        except SwarmError:
            # If restic has failed, its error says more than that about a truncated stream.
            if not (output.at_eof() and await process.wait()):
                raise

    tasks = [asyncio.create_task(write()), reading := asyncio.create_task(read())]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
        await reading
    finally:
        await cancel_tasks(tasks)
    return output.at_eof()
