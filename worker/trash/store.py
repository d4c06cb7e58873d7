"""The directories of a node's trash. All methods but `put` may block."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog
from msgspec.structs import replace

from disk.files import sync_directory
from disk.replace import replace_file
from proto.errors import ConflictError, RuntimeFailedError, reason_of
from proto.objects import RemovalReason
from proto.system.paths import is_directory, path_exists
from proto.volumes.trash import TrashEntry, create_gone_error, create_taken_error
from proto.world import draw_name, get_world
from worker.files import tree
from worker.options.mounts import ANONYMOUS_LABEL
from worker.trash.names import NAME_CHARACTERS_MAX, format_directory, parse_directory
from worker.volume.orders import read_orders
from worker.volume.record import NOBODY, Volume
from worker.volume.store import DATA, RECORD, VolumeStore

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_ID_BYTES = 6


class TrashedCopies(NamedTuple):
    """The directory with the copies of replicated volumes, and what reads a removed one."""

    root: Path
    describe: Callable[[TrashEntry, Path], TrashEntry]


def discard_anonymous(volumes: VolumeStore, name: str, *, is_purged: bool = False) -> None:
    """Remove a volume with its container. This blocks, and raises as `VolumeStore.remove`."""
    volumes.remove_by_plugin(name)
    trash = Trash(volumes)
    trash.finish(trash.put(name, RemovalReason.CONTAINER, is_purged=is_purged))


class Trash:
    """The removed volumes of a store, and the removed copies of replicated ones."""

    def __init__(self, volumes: VolumeStore, copies: TrashedCopies | None = None) -> None:
        """Read nothing yet."""
        self._volumes = volumes
        self._copies = copies
        self._replicas = None if copies is None else copies.root
        self._read: dict[str, TrashEntry] = {}

    def locate(self, entry: TrashEntry) -> Path:
        """Return an entry's directory."""
        root = self._replicas if entry.is_replicated else self._volumes.root
        assert root is not None
        return root / format_directory(entry)

    def keeps(self, volume: Volume) -> bool:
        """Tell whether a removal of a volume keeps its data."""
        orders = read_orders(self._volumes)
        if not orders.trash_seconds or volume.collection in orders.previews:
            return False
        is_own = volume.is_local and not volume.options
        return is_own and _has_data(self._volumes.root / volume.name / DATA)

    def put(self, name: str, reason: RemovalReason, *, is_purged: bool = False) -> TrashEntry:
        """Remove a volume that no container uses, and free its name; `finish` must follow.

        Raises:
            SwarmError: see `VolumeStore.set_aside`.
        """
        try:
            volume = self._volumes.inspect(name)
        except RuntimeFailedError:
            volume = Volume(name=name)  # Its record is damaged, which `set_aside` logs.
        entry = TrashEntry(
            id=draw_name(_ID_BYTES),
            name=name,
            reason=reason,
            removed_at=round(get_world().clock.wall(), 3),
            is_kept=not is_purged and self.keeps(volume),
        )
        self._volumes.set_aside(name, format_directory(entry))
        return _add_record(entry, volume)

    def finish(self, entry: TrashEntry) -> None:
        """Make a removal durable, and delete what is not kept. This may be repeated.

        Raises:
            RuntimeFailedError: the operating system has reported an error.
        """
        directory = self.locate(entry)
        try:
            sync_directory(directory.parent)
            if entry.is_kept:
                log.info("volume_trashed", volume=entry.name, id=entry.id, reason=entry.reason)
            elif _is_remembered(entry):
                _empty_directory(directory)
            else:
                tree.remove(directory)
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot delete the content of a removed volume, {directory}: {error.strerror}; "
                "the daemon will try again"
            ) from error

    def is_unfinished(self, entry: TrashEntry) -> bool:
        """Tell whether `finish` has yet to delete something of an entry."""
        has_rests = not _is_remembered(entry) or path_exists(self.locate(entry) / DATA)
        return has_rests and not entry.is_kept

    def list_entries(self) -> list[TrashEntry]:
        """Return all entries, the oldest first, with those whose data is deleted."""
        found = {}
        for root in filter(None, (self._volumes.root, self._replicas)):
            for name in os.listdir(root) if is_directory(root) else ():  # noqa: PTH208 -- names
                if name in self._read:
                    found[name] = self._read[name]
                elif (entry := parse_directory(name)) is not None:
                    with contextlib.suppress(FileNotFoundError):  # It was renamed meanwhile.
                        found[name] = self._describe(entry, root / name)
        self._read = found
        return sorted(found.values(), key=lambda entry: (entry.removed_at, entry.id))

    def _describe(self, entry: TrashEntry, directory: Path) -> TrashEntry:
        if self._copies is not None and directory.parent == self._copies.root:
            entry = self._copies.describe(entry, directory)
        else:
            entry = _add_record(entry, _read_record(entry, directory))
        directory.stat()
        return entry

    def restore(self, entry: TrashEntry, name: str, collection: str) -> None:
        """Make an entry a local volume again.

        Raises:
            SwarmError: the name is invalid or taken, or the entry is gone.
        """
        directory = self.locate(entry)
        volume = _read_record(entry, directory)
        labels = {key: text for key, text in volume.labels.items() if key != ANONYMOUS_LABEL}
        volume = replace(volume, name=name, collection=collection, labels=labels, owner=NOBODY)
        try:
            self._volumes.install(
                replace(volume, created_at=volume.created_at or entry.removed_at), directory
            )
        except ConflictError:
            raise create_taken_error(name, entry.id) from None
        except FileNotFoundError:
            raise create_gone_error(entry.id) from None
        except OSError as error:
            raise RuntimeFailedError(f"cannot restore volume {name}: {error.strerror}") from error
        log.info("volume_restored", volume=name, id=entry.id)

    def give_up(self, entry: TrashEntry) -> TrashEntry | None:
        """End the chance to restore an entry, and return it for `finish`; None if it is gone."""
        purged = replace(entry, is_kept=False)
        try:
            self.locate(entry).rename(self.locate(purged))
        except FileNotFoundError:
            return None
        return purged

    def forget(self, entry: TrashEntry) -> None:
        """Delete what is left of an entry without data."""
        assert not entry.is_kept
        tree.remove(self.locate(entry))


def _is_remembered(entry: TrashEntry) -> bool:
    return bool(entry.created_at) and not entry.is_anonymous and not entry.is_replicated


def _has_data(directory: Path) -> bool:
    try:
        with os.scandir(directory) as entries:
            return next(entries, None) is not None
    except OSError as error:
        return not isinstance(error, FileNotFoundError)


def _read_record(entry: TrashEntry, directory: Path) -> Volume:
    try:
        return msgspec.json.decode((directory / RECORD).read_bytes(), type=Volume)
    except (OSError, msgspec.DecodeError) as error:
        log.debug("trashed_record_not_read", id=entry.id, reason=reason_of(error))
        return Volume(name=entry.name)


def _add_record(entry: TrashEntry, volume: Volume) -> TrashEntry:
    """An interrupted restore may have written another name into the record."""
    is_cut = len(entry.name) == NAME_CHARACTERS_MAX and volume.name.startswith(entry.name)
    return replace(
        entry,
        name=volume.name if is_cut else entry.name,
        created_at=0.0 if volume.replica_id else volume.created_at,
        collection=volume.collection,
        is_anonymous=bool(volume.owner) or ANONYMOUS_LABEL in volume.labels,
        origin=volume.origin,
    )


def _empty_directory(directory: Path) -> None:
    """Keep only the record, without the options, which may hold a password. `DATA` goes last."""
    with contextlib.suppress(FileNotFoundError):  # Another thread does the same.
        volume = msgspec.json.decode((directory / RECORD).read_bytes(), type=Volume)
        if volume.options:
            (directory / RECORD).unlink()
            with contextlib.suppress(OSError):  # On a full disk the removal is forgotten.
                replace_file(directory / RECORD, msgspec.json.encode(replace(volume, options={})))
        for path in sorted(directory.iterdir(), key=lambda path: path.name == DATA):
            if path.name != RECORD:
                tree.remove(path)
