"""Reads a cluster's state and its images from a target, each without needing the other."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from pathlib import Path

import msgspec
import structlog

from manager.backups.damage import describe_entry
from manager.backups.states import describe_states, list_image_sources, list_missing_images
from manager.controllers.backups.layout import STATES
from manager.controllers.backups.queries import read_json, read_output
from manager.controllers.backups.recovery import open_reader, read_state
from manager.controllers.backups.target import Storage
from manager.controllers.images.backup import BackupReader, ReceivedBlobs, read_framed_state
from manager.store import View
from manager.store.backup_file import Backup, open_backup
from proto.errors import InvalidError, ProviderError, RuntimeFailedError
from proto.monitoring.checks import some_of
from proto.objects import BackupEntry, BackupSet
from worker.backups.restic import Restic

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class _Snapshot(msgspec.Struct):
    tree: str


class _File(msgspec.Struct):
    content: list[str]


class _Tree(msgspec.Struct):
    nodes: tuple[_File]


async def _read_blobs(restic: Restic, snapshot_id: str) -> AsyncGenerator[bytes]:
    snapshot = await read_json(restic, _Snapshot, "cat", "snapshot", snapshot_id)
    tree = await read_json(restic, _Tree, "cat", "blob", snapshot.tree)
    for blob_id in tree.nodes[0].content:
        yield bytes(await read_output(restic, "cat", "blob", blob_id))


async def extract_state(restic: Restic, snapshot_id: str) -> bytes:
    """Return the encrypted state at the start of a snapshot's stream.

    `restic dump` reads ahead, and so can fail at the images before it has passed on the state.
    """
    async with contextlib.aclosing(_read_blobs(restic, snapshot_id)) as blobs:
        return await read_framed_state(blobs)


async def read_copy(storage: Storage, entry: BackupEntry, key: bytes) -> Backup | None:
    """Return the state from its own file; None if that is missing or corrupt."""
    try:
        sealed = await storage.read_file(f"{STATES}/{entry.id}")
        return await asyncio.to_thread(open_backup, sealed, key)
    except InvalidError:
        return None


async def load_state(
    storage: Storage, state_dir: Path, source: tuple[BackupSet, BackupEntry], key: bytes
) -> Backup:
    """Return a backup's state from either of its two places.

    Raises:
        InvalidError: it is readable in neither.
        ProviderError: the target has failed.
    """
    (row, entry), refusal = source, None
    try:
        if (backup := await read_copy(storage, entry, key)) is not None:
            return backup
    except ProviderError as error:
        log.warning("state_copy_not_read", error=error.message)
        refusal = error
    try:
        sealed = await extract_state(open_reader(storage, state_dir, row), entry.id)
        return await asyncio.to_thread(open_backup, sealed, key)
    except (InvalidError, RuntimeFailedError) as error:
        await storage.check_readable(row.directory)
        message = f"the state {describe_entry(entry)} cannot be read: {error.message}"
        raise refusal or InvalidError(message) from error


async def load_first_state(
    storage: Storage, state_dir: Path, row: BackupSet, entries: Sequence[BackupEntry], key: bytes
) -> tuple[BackupEntry, Backup, list[str]]:
    """Return the first state of some, and warnings. Only those listed as damaged may be skipped."""
    errors: list[str] = []
    for entry in entries:
        try:
            backup = await load_state(storage, state_dir, (row, entry), key)
            return entry, backup, [f"an earlier state is restored, since {text}" for text in errors]
        except InvalidError as error:
            errors.append(error.message)
        if not entry.damage:
            break
    if len(row.entries) > len(errors):
        errors.append(f"choose another with --state ID: {', '.join(describe_states(row))}")
    raise InvalidError("; ".join(errors))


async def load_images(
    storage: Storage,
    state_dir: Path,
    source: tuple[BackupSet, BackupEntry],
    view: View,
    received: ReceivedBlobs,
) -> str:
    """Store a state's images, from other backups if its own is damaged; say which are missing.

    Raises:
        SwarmError: the target has failed, or the disk is full.
    """
    (row, chosen), cause = source, ""

    async def store(stream: AsyncIterator[bytes]) -> None:
        reader = BackupReader(received.copies, stream, None)
        await reader.state()
        await reader.store_blobs(received)

    for entry in list_image_sources(row, chosen):
        try:
            await read_state(storage, state_dir, (row, entry), store)
        except (InvalidError, RuntimeFailedError) as error:
            await storage.check_readable(row.directory)
            cause = cause or error.message
        if not cause or not list_missing_images(view, received.digests):
            return ""
    missing = some_of(list_missing_images(view, received.digests))
    return f"these images could not be restored: {missing} ({cause})"
