"""Swaps the content of a staging volume with that of a real one, and keeps the former content.

Each step is atomic, and `finish_swap` completes them after a crash:

1. The staging volume gets a mark with the inode of its content.
2. The two directories are exchanged. From now on the mark does not match, and nothing deletes the
   staging volume, which has the former content.
3. The real volume gets the job's ID, so that a new leader does not restore it again.
4. The former content moves to a volume of its own, unless it is empty.

All functions block.
"""

from __future__ import annotations

import os
from pathlib import Path

import msgspec

from disk.files import sync_directory
from disk.replace import replace_file
from proto.errors import ConflictError
from proto.system.paths import path_exists
from worker.backups.messages import name_staging_volume
from worker.copying.volumes import UNSCHEDULED, find_volume
from worker.files import filling, kernel
from worker.volume.record import Volume
from worker.volume.store import VolumeStore

_MARK, _RECEIPT = "swap.json", "restored"


class _Mark(msgspec.Struct, frozen=True):
    inode: int
    name: str
    former_name: str


def is_restored_by(volume: Volume, job_id: str) -> bool:
    """Tell whether a job has filled a volume already."""
    receipt = Path(volume.path).with_name(_RECEIPT)
    return path_exists(receipt) and receipt.read_text() == job_id


def write_receipt(volume: Volume, job_id: str) -> None:
    """Do step 3."""
    filling.mark_seeded(Path(volume.path).parent)
    replace_file(Path(volume.path).with_name(_RECEIPT), job_id.encode())


def exchange_content(staging: Volume, volume: Volume, former_name: str) -> None:
    """Do steps 1 and 2."""
    new, old = Path(staging.path), Path(volume.path)
    mark = _Mark(new.stat().st_ino, volume.name, former_name)
    replace_file(new.with_name(_MARK), msgspec.json.encode(mark))
    filling.mark_seeded(old.parent)  # The backup may be empty.
    kernel.exchange_paths(str(new), str(old))
    old.with_name(filling.MARK).unlink(missing_ok=True)
    sync_directory(old.parent)
    sync_directory(new.parent)


def finish_swap(volumes: VolumeStore, job_id: str, now: float) -> None:
    """Do the remaining steps if the exchange has happened, and remove the staging volume."""
    staging = find_volume(volumes, name_staging_volume(job_id))
    if staging is None:
        return
    content = Path(staging.path)
    if path_exists(content.with_name(_MARK)) and path_exists(content):
        mark = msgspec.json.decode(content.with_name(_MARK).read_bytes(), type=_Mark)
        if content.stat().st_ino != mark.inode:
            volume = find_volume(volumes, mark.name)
            if volume is not None:
                write_receipt(volume, job_id)
            _keep_content(volumes, content, mark.former_name, (volume or staging).collection, now)
    volumes.remove(staging.name)


def _keep_content(
    volumes: VolumeStore, content: Path, name: str, collection: str, now: float
) -> None:
    if not os.listdir(content):  # noqa: PTH208 -- names
        return
    former = volumes.create(name, now=now, labels=UNSCHEDULED, collection=collection)
    if former.collection != collection:
        raise ConflictError(f"the name {name} is taken; the former content is in {content}")
    content.rename(former.path)  # This fails unless that directory is empty.
    sync_directory(Path(former.path).parent)
