"""Tries a target before it is stored, with each operation that a prune or a restore uses."""

from __future__ import annotations

from manager.controllers.backups.rclone import Storage
from proto.errors import ProviderError
from proto.world import draw_name, draw_secret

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


async def _read_back(storage: Storage, name: str, content: bytes) -> None:
    if (await storage.list_sizes(_DIRECTORY)).get(name) != _BYTES:
        raise ProviderError("the backup target does not list what was written to it")
    if await storage.read_file(path := f"{_DIRECTORY}/{name}") != content:
        raise ProviderError("the backup target does not return what was written to it")
    if await storage.backend.read(path, _OFFSET, _LENGTH) != (content[_OFFSET:][:_LENGTH], _BYTES):
        raise ProviderError("the backup target does not return a requested range of a file")
