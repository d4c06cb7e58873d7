"""The marker of a target, and how a cluster recognises its target without one."""

from __future__ import annotations

import msgspec
import structlog

from manager.backups import settings
from manager.controllers.backups.layout import SPARE_RECORDS, STATES
from manager.controllers.backups.target import RECORDS, REPOSITORIES, Storage
from manager.store import Store, View
from manager.store.backup_sets import get_keys
from proto.errors import ConflictError, InvalidError
from proto.objects import BackupKeys, BackupSet
from proto.volumes.backuprecords import open_record
from worker.backups.service import MARKER_NAME

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_RECORDS_TRIED = 3


async def read_marker(storage: Storage) -> settings.Marker | None:
    """Return the marker; None if it is missing or corrupt."""
    data = await storage.read_file(MARKER_NAME)
    try:
        return settings.parse_marker(data)
    except InvalidError as error:
        log.warning("backup_marker_ignored", error=error.message)
        return None


async def write_marker(storage: Storage, keys: BackupKeys) -> None:
    """Name this cluster as the one that writes to the target."""
    await storage.write_file(MARKER_NAME, msgspec.json.encode(settings.build_marker(keys)) + b"\n")


async def _has_files(storage: Storage, path: str) -> bool:
    for name in sorted(await storage.list_files(path), key=lambda name: name.endswith("/")):
        if not name.endswith("/") or await _has_files(storage, f"{path}/{name[:-1]}"):
            return True
    return False


async def has_backups(storage: Storage) -> bool:
    """Tell whether a target has records or repositories; some servers keep emptied folders."""
    folders = [RECORDS, SPARE_RECORDS, STATES]
    present = set(await storage.list_files(""))
    for folder in folders:
        if f"{folder}/" in present and await _has_files(storage, folder):
            return True
    for name in await storage.list_files(REPOSITORIES):
        path = f"{REPOSITORIES}/{name.removesuffix('/')}"
        # Packs alone are no backup, and `data` has too many folders to look into.
        for part in set(await storage.list_files(path)) - {"data/", "locks/"}:
            if not part.endswith("/") or await _has_files(storage, f"{path}/{part[:-1]}"):
                return True
    return False


async def has_own_backups(storage: Storage, view: View, keys: BackupKeys) -> bool:
    """Tell whether a target has a record with this cluster's key, or one of its snapshots."""
    for name in (await storage.list_files(RECORDS))[:_RECORDS_TRIED]:
        try:
            open_record(await storage.read_file(f"{RECORDS}/{name}"), keys.key)
        except InvalidError:
            continue
        return True
    directories = await storage.list_files(REPOSITORIES)
    for row in (row for row in view.table(BackupSet) if f"{row.directory}/" in directories):
        present = await storage.list_files(f"{REPOSITORIES}/{row.directory}/snapshots")
        if any(entry.id in present for entry in row.entries):
            return True
    return False


async def infer_marker(storage: Storage, store: Store) -> settings.Marker | None:
    """Return the marker that a target has lost; None unless it has this cluster's backups.

    Raises:
        ConflictError: a cluster that was restored from them may be writing there.
    """
    keys = get_keys(store.view())
    if keys is None or not await has_own_backups(storage, store.view(), keys):
        return None
    names = await storage.list_files(RECORDS)
    if not keys.is_restored and settings.has_other_writer(store.view(), names):
        raise ConflictError(
            "the backup target has lost its marker file, and has newer records than this cluster "
            "knows: unless a restored cluster uses it now, run swarm backup-target takeover"
        )
    return settings.build_marker(keys)


async def confirm_owner(storage: Storage, store: Store, keys: BackupKeys) -> None:
    """Raise `ConflictError` unless this cluster may write to the target; replace a lost marker."""
    marker = await read_marker(storage)
    if marker is None and not keys.is_restored and (marker := await infer_marker(storage, store)):
        await store.update(settings.expect_losses)
        await write_marker(storage, keys)
        log.warning("backup_marker_replaced")
    settings.check_owner(marker, keys)
