"""Keeps some space of the target in reserve, so that backups can be deleted when it is full."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Awaitable, Callable

import structlog

from manager.backups.targets import space
from manager.controllers.backups.layout import RESERVE
from manager.controllers.backups.target import Storage
from proto.errors import ProviderError, RuntimeFailedError, TargetAwayError

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_RELEASES_MAX = 3
"""Another job may fill the reserve again before this one has used its space."""


def _build_content(name: str) -> bytes:
    """Return bytes that no file system compresses or deduplicates."""
    return hashlib.shake_128(name.encode()).digest(space.RESERVE_FILE_BYTES)


async def fill_reserve(storage: Storage, files: int = 1) -> None:
    """Add to the reserve until it has so many files, or the target is full."""
    present = await storage.list_files(RESERVE)
    for name in (name for name in map(str, range(files)) if name not in present):
        try:
            content = await asyncio.to_thread(_build_content, name)
            await storage.write_file(f"{RESERVE}/{name}", content)
        except TargetAwayError:
            raise
        except ProviderError as error:
            log.warning("backup_reserve_not_filled", error=error.message)
            return


async def release_reserve(storage: Storage) -> int:
    """Delete the reserve, and return its size."""
    sizes = await storage.list_sizes(RESERVE)
    for name in sorted(sizes):
        await storage.backend.delete(f"{RESERVE}/{name}")
    if sizes:
        log.warning("backup_reserve_released", size_bytes=sum(sizes.values()))
    return sum(sizes.values())


async def run_with_reserve(storage: Storage, step: Callable[[], Awaitable[None]]) -> None:
    """Take a step that writes little. If the target is full, repeat it in the reserve's space."""
    for _ in range(_RELEASES_MAX):
        storage.backend.may_be_full = False
        try:
            return await step()
        except ProviderError, RuntimeFailedError:
            if not (storage.backend.may_be_full and await release_reserve(storage)):
                raise
    return await step()
