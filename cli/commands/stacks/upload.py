"""Streams a project's data folders to their nodes, before the deployment that mounts them."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from cli.commands.stacks.datafolder import DataWalk, Item, LocalSurveyor, stamp_file
from cli.commands.stacks.plan import request_plan
from cli.errors import CommandError, DaemonError
from cli.output.convergence import Line
from cli.output.progress import ProgressDisplay
from cli.parsing.flags import Flags
from cli.program import Console
from gotext.units import human_size
from proto.access.collections import COLLECTION_PARAMETER
from proto.text import printable, system_reason
from proto.volumes.uploads import END, UPLOAD_PATH, WireUpload, WireUploadGroup, encode_header
from stack.conversion.requests import Body
from stack.project.data import Upload, describe_leftover

_PIECE_BYTES = 120 * 1024  # For larger ones, malloc maps new pages each time.
_BAR_WIDTH = 30
_BAR_SECONDS = 0.2


class _Transfer(NamedTuple):
    upload: Upload
    labels: Mapping[str, str]
    node: str
    query: Mapping[str, str]

    @property
    def path(self) -> str:
        return UPLOAD_PATH.format(name=self.upload.volume)


def upload_data(
    console: Console, flags: Flags, stack: str, uploads: Sequence[Upload], body: Body
) -> list[str]:
    """Create the volumes that a deployment names as its `Uploads`; return their nodes' IDs.

    None is created until all have arrived, and nothing has changed in their folders meanwhile.

    Raises:
        CommandError: the deployment would be refused, or an upload has failed.
    """
    plan = request_plan(console, flags, stack, body)
    waiting, attempts = {upload.volume: upload for upload in uploads}, []
    for group in msgspec.convert(plan["Uploads"], list[WireUploadGroup]):
        own = [waiting.pop(volume) for volume in group.volumes]
        node_id = _choose_node(console, group, own)
        query = {"node": node_id, COLLECTION_PARAMETER: group.collection}
        for upload in own:
            transfer = _Transfer(upload, group.volumes[upload.volume], group.nodes[node_id], query)
            with _explain_errors(transfer):
                attempts.append((transfer, _send(console, flags, transfer)))
    for upload in waiting.values():
        leftover = describe_leftover(stack, upload.volume)
        console.warn(f"warning: mount {upload.source} is not uploaded after all: {leftover}")
    for transfer, _ in attempts:
        with _explain_errors(transfer):
            _check_unchanged(transfer.upload)
    for transfer, attempt in attempts:
        with _explain_errors(transfer):
            finish = {"Attempt": attempt, "Labels": transfer.labels}
            console.engine.post(f"{transfer.path}/finish", finish, query=transfer.query)
    return sorted({transfer.query["node"] for transfer, _ in attempts})


@contextlib.contextmanager
def _explain_errors(transfer: _Transfer) -> Iterator[None]:
    try:
        with _reading():
            yield
    except CommandError as error:
        reason = error.reason if isinstance(error, DaemonError) else error.message
        raise CommandError(
            f"cannot upload {printable(transfer.upload.source, 300)} to node {transfer.node}: "
            f"{reason}\nNothing was deployed. Run the command again to continue."
        ) from error


@contextlib.contextmanager
def _reading() -> Iterator[None]:
    """Keep an error of the disk from passing for one of the connection."""
    try:
        yield
    except OSError as error:
        name = printable(str(error.filename or "a file"), 300)
        raise CommandError(f"cannot read {name}: {system_reason(error)}") from error


def _choose_node(console: Console, group: WireUploadGroup, uploads: Sequence[Upload]) -> str:
    """Prefer a node with room, and of those the one that has most of an interrupted upload."""
    ranks, errors = {}, []
    for node_id in group.nodes if len(group.nodes) > 1 else ():
        query = {"node": node_id, COLLECTION_PARAMETER: group.collection}
        size, received = sum(upload.survey.size for upload in uploads), 0
        try:
            for upload in uploads:
                asked = {"Size": max(size - received, 0), "DryRun": True}
                path = UPLOAD_PATH.format(name=upload.volume)
                found = msgspec.convert(console.engine.post(path, asked, query=query), WireUpload)
                received += found.received
                ranks[node_id] = found.has_room, received
        except DaemonError as error:
            ranks.pop(node_id, None)
            errors.append(error)
    if errors and not ranks:
        raise errors[0]
    return max(ranks, key=ranks.__getitem__, default=next(iter(group.nodes)))


def _send(console: Console, flags: Flags, transfer: _Transfer) -> str:
    """Send what the node lacks of a folder, and return the attempt."""
    upload, engine = transfer.upload, console.engine
    answer = engine.post(transfer.path, {"Size": upload.survey.size}, query=transfer.query)
    begun = msgspec.convert(answer, WireUpload)
    verb = "Resuming the upload of" if begun.received else "Uploading"
    size = human_size(upload.survey.size)
    console.line(f"{verb} {upload.source} ({size}) to node {transfer.node}")
    console.flush()
    bar = _Bar(console, upload, is_shown=console.is_terminal and not flags.is_on("quiet"))
    pieces = _join_pieces(_encode_folder(upload, begun.files, bar))
    query = {**transfer.query, "attempt": begun.attempt}
    for _ in engine.stream("PUT", transfer.path, query, pieces=pieces):
        pass
    bar.draw()
    return begun.attempt


class _Bar:
    def __init__(self, console: Console, upload: Upload, *, is_shown: bool) -> None:
        self._console, self._upload = console, upload
        self._display = ProgressDisplay(is_terminal=is_shown)
        self._done, self._due_at = 0, 0.0

    def advance(self, size: int) -> None:
        self._done += size
        if self._console.monotonic >= self._due_at:
            self.draw()

    def draw(self) -> None:
        total = max(self._upload.survey.size, self._done)
        filled = "=" * (_BAR_WIDTH * self._done // total if total else _BAR_WIDTH)
        text = f"[{filled:{_BAR_WIDTH}}] {human_size(self._done)}/{human_size(total)}"
        self._console.control(self._display.show(Line(self._upload.source, text, is_bar=True)))
        self._console.flush()
        self._due_at = self._console.monotonic + _BAR_SECONDS


def _encode_folder(upload: Upload, received: dict[str, int], bar: _Bar) -> Iterator[bytes]:
    with _reading():
        for item in DataWalk(upload.skipped).list_items(upload.path):
            header = item.header
            offset = received.get(header.stamp, 0)
            yield encode_header(msgspec.structs.replace(header, offset=offset))
            bar.advance(offset)
            for piece in _read_file(item, offset) if offset < header.size else ():
                yield piece
                bar.advance(len(piece))
            if item.has_other_names:
                received[header.stamp] = header.size
    yield END


def _read_file(item: Item, offset: int) -> Iterator[bytes]:
    with Path(item.path).open("rb", buffering=0) as file:
        file.seek(offset)
        while offset < item.header.size:
            piece = file.read(min(_PIECE_BYTES, item.header.size - offset))
            # Before it is sent, since the node keeps it under this stamp.
            if not piece or stamp_file(item.path, os.fstat(file.fileno())) != item.header.stamp:
                raise _create_change_error(item.path)
            offset += len(piece)
            yield piece


def _join_pieces(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """Join small pieces, since each costs a system call and a TLS record."""
    waiting, size = [], 0
    for piece in pieces:
        waiting.append(piece)
        size += len(piece)
        if size >= _PIECE_BYTES:
            yield b"".join(waiting)
            waiting, size = [], 0
    yield b"".join(waiting)


def _check_unchanged(upload: Upload) -> None:
    """The files have to be of one moment, that of the plan."""
    found = LocalSurveyor().survey(upload.path, upload.skipped)
    if found.digest != upload.survey.digest or found.in_use:
        raise _create_change_error(upload.path)


def _create_change_error(path: str) -> CommandError:
    return CommandError(
        f"{printable(path, 300)} has changed during the upload: stop the program that writes to it"
    )
