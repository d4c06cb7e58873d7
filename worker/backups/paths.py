"""Restores a path of this node if it is missing or empty. No file that is there is changed.

The files are fetched into a hidden directory on the same file system: inside the path if that is a
directory, since it may be a mount point, and otherwise beside it. They get the name `_READY` once
they are verified and synced. From then on, another attempt only finishes moving them.
"""

from __future__ import annotations

import hashlib
import os
import shutil
from functools import partial
from pathlib import Path

from disk.files import sync_directory
from proto.errors import ConflictError, RuntimeFailedError
from proto.system.waiting import until_first
from worker.backups.activity import run_on_disk
from worker.backups.changes import sync_volume
from worker.backups.messages import RestoreBackup, Restored
from worker.backups.restoring import fetch_snapshot
from worker.backups.session import Session
from worker.backups.space import Destination, check_fit, watch_space
from worker.copying.messages import VolumeFacts

_INCOMING, _READY = "incoming", "ready"


async def restore_path(session: Session, order: RestoreBackup) -> Restored:
    """Bring a bind mount's files back, unless the node has any there."""
    path = await run_on_disk(Path(order.name).resolve)
    staging = await run_on_disk(partial(prepare_staging, path))
    if staging is not None:
        if not await run_on_disk((staging / _READY).exists):
            await _fetch(session, order, staging)
        await run_on_disk(partial(install_content, staging, path))
    facts = VolumeFacts(
        name=order.name, created_at=0.0, collection=order.collection, labels=order.labels
    )
    return Restored(facts, has_former=False, is_skipped=staging is None)


async def _fetch(session: Session, order: RestoreBackup, staging: Path) -> None:
    restic, disk = session.open_restic(order.password), Destination(staging)
    try:
        await check_fit(disk, restic, order.snapshot, order.size_bytes, is_dump=False)
        await until_first(
            fetch_snapshot(session, restic, order, staging / _INCOMING),
            watch_space(disk, order.size_bytes),
        )
    except BaseException:
        await run_on_disk(partial(shutil.rmtree, staging))
        raise
    await run_on_disk(partial(_mark_ready, staging))


def _mark_ready(staging: Path) -> None:
    sync_volume(staging)
    (staging / _INCOMING).rename(staging / _READY)
    sync_directory(staging)


def prepare_staging(path: Path) -> Path | None:
    """Return the directory for the restore of a path; None if the path has content. Blocks."""
    name = f".swarm-restore-{hashlib.sha256(os.fsencode(path)).hexdigest()[:12]}"
    staging = (path if path.is_dir() else path.parent) / name
    if (staging / _READY).exists() and (path.is_dir() or not _has_content(path)):
        return staging
    for leftover in (path / name, path.parent / name):
        if leftover.is_dir():
            shutil.rmtree(leftover)
    if _has_content(path):
        return None
    staging.mkdir(mode=0o700, parents=True)
    return staging


def _has_content(path: Path) -> bool:
    """Empty directories, such as `lost+found`, are no content."""
    if not path.is_dir():
        return path.exists() and not (path.is_file() and path.stat().st_size == 0)
    return any(
        files or any(Path(top, name).is_symlink() for name in folders)
        for top, folders, files in os.walk(path, onerror=_raise)
    )


def _raise(error: OSError) -> None:
    raise error


def install_content(staging: Path, path: Path) -> None:
    """Move verified files into place, and remove the staging directory. Blocks."""
    found = list((staging / _READY).iterdir())
    if len(found) != 1 or found[0].is_symlink():
        shutil.rmtree(staging)
        raise RuntimeFailedError("the backup does not contain a bind mount")
    content = found[0]
    if path.exists() and path.is_dir() != content.is_dir():
        kind = "directory" if content.is_dir() else "file"
        shutil.rmtree(staging)
        raise ConflictError(f"the backup of {path} is a {kind}: remove what is there")
    if staging.parent == path:
        _move_entries(content, path)
    else:
        content.rename(path)
    sync_directory(staging.parent)
    shutil.rmtree(staging)


def _move_entries(content: Path, path: Path) -> None:
    for entry in sorted(content.iterdir()):
        if os.path.lexists(place := path / entry.name):
            for top, _, _ in os.walk(place, topdown=False):
                Path(top).rmdir()  # It fails if a file has appeared meanwhile.
            if os.path.lexists(place):
                raise ConflictError(f"{place} has appeared during the restore: move it away")
        entry.rename(place)
    status = content.stat()
    os.chown(path, status.st_uid, status.st_gid)
    shutil.copystat(content, path)
