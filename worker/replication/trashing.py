"""Moves the copies of replicated volumes into the trash, and describes them there. It blocks."""

from __future__ import annotations

import os
from pathlib import Path

import structlog
from msgspec.structs import replace

from disk.files import sync_directory
from proto.access.collections import ROOT
from proto.errors import SwarmError, reason_of
from proto.objects import RemovalReason
from proto.volumes.replication.options import format_settings
from proto.volumes.replication.reports import LeftCopy
from proto.volumes.trash import TrashEntry
from proto.world import get_world
from worker.replication.image import CopyRecord, Image
from worker.trash.names import format_directory, parse_directory
from worker.volume.store import VolumeStore

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


def _find_head(record: CopyRecord) -> str | None:
    """Return the snapshot with a copy's data; "" for its writable state, None if it has none."""
    origin = record.row.origin
    if record.has_live or record.head:
        return "" if record.has_live else record.head
    return origin.snapshot if origin is not None and origin.left_copy else None


def trash_copy(image: Image, name: str, volumes: VolumeStore) -> bool:
    """Unmount a copy and put it into the trash; return False if it is not whole."""
    try:
        record = image.read_record()
        if record is None or _find_head(record) is None:
            return False
    except SwarmError as error:  # Its image may still be of use to somebody.
        log.warning("damaged_copy_trashed", volume=name, reason=reason_of(error))
    image.unmount()
    entry = TrashEntry(
        id=image.directory.name,
        name=name,
        reason=RemovalReason.NAME,
        removed_at=get_world().clock.wall(),
    )
    image.directory.rename(image.directory.with_name(format_directory(entry)))
    sync_directory(image.directory.parent)
    volumes.root.mkdir(mode=0o701, parents=True, exist_ok=True)
    os.utime(volumes.root)  # The node notices changes of its volumes by this time.
    log.info("volume_trashed", volume=name, id=entry.id, reason=entry.reason)
    return True


def find_trashed_copy(replicas: Path, entry_id: str) -> Path | None:
    """Return the directory of a copy in the trash."""
    for directory in sorted(replicas.iterdir()):
        entry = parse_directory(directory.name)
        if entry is not None and entry.is_kept and entry.id == entry_id:
            return directory
    return None


def describe_copy(entry: TrashEntry, directory: Path) -> TrashEntry:
    """Add what a copy's record says. The collection of one from a former cluster means nothing."""
    entry = replace(entry, is_replicated=True)
    try:
        record = Image(directory).read_record()
    except SwarmError as error:
        log.warning("trashed_record_not_read", id=entry.id, reason=reason_of(error))
        return entry
    if record is None or (head := _find_head(record)) is None:
        return entry
    row = record.row
    collection = row.collection if row.is_trashed else ROOT
    copy = LeftCopy(
        id=entry.id,
        name=entry.name,
        collection=collection,
        labels=row.labels if row.is_trashed else {},
        options=format_settings(row.settings),
        created_at=row.volume_created_at,
        written_at=(head and record.confirmed.wall) or entry.removed_at,
        head=head,
    )
    return replace(
        entry,
        name=row.name if row.name.startswith(entry.name) else entry.name,
        created_at=row.volume_created_at,
        collection=collection,
        copy=copy,
        snapshots=row.snapshots,
        last_owner=row.last_owner,
    )
