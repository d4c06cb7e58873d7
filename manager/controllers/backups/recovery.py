"""Reads a target on a machine that is in no cluster, for `swarm restore --from`."""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path

from manager.backups.requestfilter import Access
from manager.controllers.backups.rclone import RECORDS, Storage
from proto.backuprecords import open_record, read_wrapped_key
from proto.errors import InvalidError
from proto.objects import BackupEntry, BackupSet
from worker.backups.restic import DIRECTORY, PIECE_BYTES, Restic


async def fetch_records(storage: Storage, state_dir: Path) -> dict[str, bytes]:
    """Return all records of a target by name, newest first.

    Raises:
        InvalidError: it has none.
    """
    (state_dir / DIRECTORY).mkdir(mode=0o700, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=state_dir / DIRECTORY) as name:
        await storage.fetch_directory(RECORDS, Path(name))
        records = await asyncio.to_thread(_read_files, Path(name))
    if not records:
        raise InvalidError("the target has no backups: check its URL, with the whole path")
    return records


def _read_files(directory: Path) -> dict[str, bytes]:
    paths = sorted(directory.iterdir(), key=lambda path: path.suffix, reverse=True)
    return {path.name: path.read_bytes() for path in paths}


def list_wrapped_keys(records: dict[str, bytes]) -> list[bytes]:
    """Return the encrypted keys of those records that have one."""
    keys = []
    for record in records.values():
        with contextlib.suppress(InvalidError):  # `open_records` reports it.
            keys.append(read_wrapped_key(record))
    return keys


def open_records(records: dict[str, bytes], key: bytes) -> tuple[list[BackupSet], list[str]]:
    """Return the newest record of each set that opens, and warnings about newer ones."""
    found, warnings = dict[str, BackupSet](), []
    for name, record in records.items():
        directory = name.rpartition(".")[0]
        if directory not in found:
            try:
                found[directory] = open_record(record, key)
            except InvalidError as error:
                warnings.append(f"{RECORDS}/{name} is passed over: {error.message}")
    return list(found.values()), warnings


async def read_state(
    storage: Storage,
    state_dir: Path,
    source: tuple[BackupSet, BackupEntry],
    consume: Callable[[AsyncIterator[bytes]], Awaitable[None]],
) -> None:
    """Pass on the stream with the state and the images. Nothing is written to the target."""
    row, entry = source

    async def read(output: asyncio.StreamReader) -> AsyncIterator[bytes]:
        while piece := await output.read(PIECE_BYTES):
            yield piece

    connect = partial(storage.connect, row.directory, Access.READ, partial(asyncio.sleep, 0))
    restic = Restic(state_dir, row.password, connect)
    await restic.read_stream(entry.id, lambda output: consume(read(output)))
