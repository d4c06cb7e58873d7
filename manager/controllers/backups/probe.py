"""Tries a target before it is stored: each operation on files, and a backup and its restore."""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
from functools import partial
from pathlib import Path

from manager.backups.targets.requestfilter import Access
from manager.controllers.backups.target import Storage
from proto.errors import ProviderError, RuntimeFailedError
from proto.world import draw_name, draw_secret
from worker.backups.restic import Restic

_DIRECTORY = "swarm-backups.probe"
_BYTES, _OFFSET, _LENGTH = 4096, 1000, 100


async def probe_target(storage: Storage) -> None:
    """Raise `ProviderError` unless all of them work; it names the operation and its permission."""
    name, content = f"data/{draw_name(32)}", draw_secret(_BYTES)
    await storage.write_file(path := f"{_DIRECTORY}/{name}", content)
    try:
        await _read_back(storage, name, content)
    except ProviderError:  # Not after a timeout, for this would wait as long again.
        await storage.backend.delete_directory(_DIRECTORY)
        raise
    await storage.backend.delete_directory(_DIRECTORY)
    if await storage.read_file(path):
        raise ProviderError("the backup target still returns a file that was deleted")


async def try_backup(storage: Storage) -> None:
    """Back up a few bytes as those of a volume are, and restore them; raise unless that works."""
    try:
        with tempfile.TemporaryDirectory() as directory:
            await _save_and_restore(storage, Path(directory))
    except (ProviderError, RuntimeFailedError) as error:
        with contextlib.suppress(ProviderError):  # The next test deletes what is left.
            await storage.backend.delete_directory(_DIRECTORY)
        raise ProviderError(f"a test backup has failed: {error.message}") from error
    await storage.backend.delete_directory(_DIRECTORY)


async def _save_and_restore(storage: Storage, directory: Path) -> None:
    repository, password = f"{_DIRECTORY}/{draw_name(8)}", draw_secret(16).hex()

    def open_restic(access: Access) -> Restic:
        connect = partial(storage.connect, repository, access, partial(asyncio.sleep, 0))
        restic = Restic(directory, password, connect)
        restic.cache = None
        return restic

    source, copy, content = directory / "volume", directory / "copy", draw_secret(_LENGTH)
    source.mkdir()
    (source / "file").write_bytes(content)
    await open_restic(Access.FULL).run("init")
    saved = await open_restic(Access.APPEND).save_directory(source, "", lambda _done, _total: None)
    options = ("--no-lock", "--target", str(copy))
    await open_restic(Access.READ).run("restore", *options, saved.snapshot.id)
    if not (file := copy / "volume/file").exists() or file.read_bytes() != content:
        raise RuntimeFailedError("the restored file differs from the original")


async def _read_back(storage: Storage, name: str, content: bytes) -> None:
    if (await storage.list_sizes(_DIRECTORY)).get(name) != _BYTES:
        raise ProviderError("the backup target does not list what was written to it")
    if await storage.read_file(path := f"{_DIRECTORY}/{name}") != content:
        raise ProviderError("the backup target does not return what was written to it")
    if await storage.backend.read(path, _OFFSET, _LENGTH) != (content[_OFFSET:][:_LENGTH], _BYTES):
        raise ProviderError("the backup target does not return a requested range of a file")
