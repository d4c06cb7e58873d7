"""Reads a target on a machine that is in no cluster, for `swarm restore --from`."""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path

from manager.backups.targets.requestfilter import Access
from manager.controllers.backups.layout import SPARE_RECORDS
from manager.controllers.backups.target import RECORDS, Storage
from proto.errors import InvalidError
from proto.objects import BackupEntry, BackupSet
from proto.volumes.backuprecords import open_record, read_wrapped_key
from worker.backups.restic import DIRECTORY, PIECE_BYTES, Restic

_FOLDERS = ((RECORDS, ""), (SPARE_RECORDS, f"{SPARE_RECORDS}/"))


async def fetch_records(storage: Storage, state_dir: Path) -> dict[str, bytes]:
    """Return all records of a target by name, newest first; spare ones have their folder too.

    Raises:
        InvalidError: it has none.
    """
    (state_dir / DIRECTORY).mkdir(mode=0o700, exist_ok=True)
    records: dict[str, bytes] = {}
    for folder, prefix in _FOLDERS:
        with tempfile.TemporaryDirectory(dir=state_dir / DIRECTORY) as directory:
            await storage.fetch_directory(folder, Path(directory))
            files = await asyncio.to_thread(_read_files, Path(directory))
        records |= {
            prefix + name: data for name, data in files.items() if records.get(name) != data
        }
    if not records:
        raise InvalidError("the target has no backups: check its URL, with the whole path")
    return _sort_records(records)


async def fetch_set_records(storage: Storage, rows: Iterable[BackupSet]) -> dict[str, bytes]:
    """Return those of `fetch_records` that belong to some sets; perhaps none."""
    directories = {row.directory for row in rows}
    records = {
        prefix + name: await storage.read_file(f"{folder}/{name}")
        for folder, prefix in _FOLDERS
        for name in await storage.list_files(folder)
        if Path(name).stem in directories
    }
    return _sort_records(records)


def _sort_records(records: dict[str, bytes]) -> dict[str, bytes]:
    return dict(sorted(records.items(), key=lambda item: Path(item[0]).suffix, reverse=True))


def _read_files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def list_wrapped_keys(records: dict[str, bytes]) -> list[bytes]:
    """Return the encrypted keys of those records that have one."""
    keys = []
    for record in records.values():
        with contextlib.suppress(InvalidError):  # `open_records` reports it.
            keys.append(read_wrapped_key(record))
    return keys


def open_records(records: dict[str, bytes], key: bytes) -> tuple[list[BackupSet], list[str]]:
    """Return the newest record of each set that opens, and warnings about newer ones."""
    found, directories, warnings = dict[str, BackupSet](), set[str](), []
    for name, record in records.items():
        path = name if "/" in name else f"{RECORDS}/{name}"
        if (directory := Path(name).stem) in directories:
            continue
        try:
            row = open_record(record, key)
        except InvalidError as error:
            warnings.append(f"{path} is passed over: {error.message}")
            continue
        directories.add(directory)
        found.setdefault(row.id, row)
        if "/" in name:
            warnings.append(f"the record of {row.title} is lost or corrupt, so {path} is used")
    return list(found.values()), warnings


def open_reader(storage: Storage, state_dir: Path, row: BackupSet) -> Restic:
    """Return restic's commands for a repository that is only read."""
    connect = partial(storage.connect, row.directory, Access.READ, partial(asyncio.sleep, 0))
    restic = Restic(state_dir, row.password, connect)
    restic.cache = None
    return restic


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

    restic = open_reader(storage, state_dir, row)
    await restic.read_stream(entry.id, lambda output: consume(read(output)))
