"""One copy of a volume on the disk: an image file with btrfs. All methods block.

    <state>/replicas/<ID>/copy.json           the `CopyRecord`
    <state>/replicas/<ID>/image               preallocated
    <state>/replicas/<ID>/mnt/live/_data      what the owner's containers see
    <state>/replicas/<ID>/mnt/<snapshot ID>   read-only

A snapshot that was taken here is complete. One that was received is complete only if the record
lists it, which is written after a sync: a power cut may leave it read-only without all its data.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Collection
from pathlib import Path

import msgspec
import structlog

from disk.files import sync_directory
from proto.errors import PreconditionError, RuntimeFailedError, SwarmError, reason_of
from proto.objects import ReplicatedVolume
from proto.system.paths import path_exists
from proto.volumes.replication.snapshots import REPLACED, format_snapshot_id, is_snapshot_id
from proto.world import external
from worker.copying.support import find_replica_obstacle
from worker.files import kernel, tree
from worker.replication.btrfs import nested
from worker.replication.btrfs import syscalls as btrfs
from worker.replication.btrfs.space import Space, extend_file
from worker.replication.records import replace_record
from worker.runtime.linux import syscalls
from worker.volume.store import DATA

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LIVE = "live"
BUILDING, INCOMING, READING = "building", "incoming", "reading"
"""Temporary subvolumes: a new state, one from a backup, and the state that a backup reads."""
ALIAS = "alias"
"""A temporary copy of a snapshot; see `Image.prepare_parent`."""
_STRANDED = "stranded."
"""Begins the name of a former state with nested subvolumes that no snapshot has yet."""
_RECORD = "copy.json"
# Before version 6.7 the default is the page size, which is 16 or 64 KiB on some arm64 machines.
# Copies of a volume need the same size on all nodes, because a stream clones whole sectors.
_SECTOR_SIZE = "--sectorsize=4096"
_SECTOR_SIZES = Path("/sys/fs/btrfs/features/supported_sectorsizes")
_MKFS_SECONDS_MAX = 120


class Moment(msgspec.Struct, frozen=True):
    """A time of this node. `uptime` means something only during the boot `boot_id`."""

    boot_id: str = ""
    uptime: float = 0.0
    wall: float = 0.0


class CopyRecord(msgspec.Struct, frozen=True, kw_only=True):
    """What a node remembers of its copy.

    Attributes:
        received: the snapshots that have arrived whole.
        head: the one that the owner has confirmed last, under the number `since`.
        confirmed: the owner had no other writes until then.
        promised: when a standby has granted an extension of `promised_seconds`.
        has_live: whether the writable state was created; if so, it is never created again.
        replaced: the snapshot that the last restore has left.
    """

    row: ReplicatedVolume
    received: tuple[str, ...] = ()
    head: str = ""
    since: int = 0
    confirmed: Moment = Moment()
    promised: Moment = Moment()
    promised_seconds: float = 0.0
    has_live: bool = False
    replaced: str = ""


def check_support() -> None:
    """Raise `PreconditionError` if this node cannot keep copies."""
    if obstacle := find_replica_obstacle():
        raise PreconditionError(obstacle)


def _check_sector_size() -> None:
    """Explain a failed mount. The kernel's list exists only once a mount has loaded btrfs."""
    if path_exists(_SECTOR_SIZES) and "4096" not in _SECTOR_SIZES.read_text().split():
        raise PreconditionError(
            "its kernel cannot mount btrfs with sectors of 4 KiB: use Linux 5.19 or later, or a "
            "kernel with pages of 4 KiB"
        )


class Image:
    """The files of one copy.

    Attributes:
        root: where its file system is mounted.
        space: keeps its space usable while it is mounted.
    """

    def __init__(self, directory: Path) -> None:
        """Use a directory, which is created when it is needed."""
        self.directory = directory
        self.root = directory / "mnt"
        self._file = directory / "image"
        self.space = Space(self._file, self.root)
        self._flattened: dict[str, nested.Version] = {}

    @property
    def data(self) -> Path:
        """The directory that the owner's containers mount."""
        return self.root / LIVE / DATA

    def read_record(self) -> CopyRecord | None:
        """Return the record; None if there is none."""
        path = self.directory / _RECORD
        try:
            return msgspec.json.decode(path.read_bytes(), type=CopyRecord)
        except FileNotFoundError:
            return None
        except msgspec.DecodeError as error:
            raise RuntimeFailedError(f"the record {path} is damaged: {error}") from error

    def write_record(self, record: CopyRecord) -> None:
        """Replace the record."""
        if not path_exists(self.directory):
            self.directory.parent.mkdir(mode=0o701, exist_ok=True)
            self.directory.mkdir(mode=0o701)
            sync_directory(self.directory.parent)
        replace_record(self.directory / _RECORD, msgspec.json.encode(record))

    def open(self, size_bytes: int, received: Collection[str]) -> set[str]:
        """Create and mount the file system as needed, and return its complete snapshots."""
        if is_new := not path_exists(self._file):
            self._format(size_bytes)
        if not os.path.ismount(self.root):
            self.root.mkdir(mode=0o701, exist_ok=True)
            try:
                btrfs.mount_image(self._file, self.root)
            except OSError:
                _check_sector_size()
                raise
        if is_new:
            self.space.balance()
        self._keep_stranded()
        found = set()
        for name in sorted(os.listdir(self.root)):  # noqa: PTH208 -- names
            if is_snapshot_id(name):
                state = btrfs.inspect_subvolume(self.root / name)
                if state.is_read_only and (name in received or not state.is_received):
                    found.add(name)
                    continue
            if name != LIVE and not name.startswith(_STRANDED):
                self.delete(name)
        if self.has(LIVE):
            self._mark_replayed_writes(found)
        return found

    def _keep_stranded(self) -> None:
        """Turn former states with nested subvolumes into snapshots.

        An earlier version could not delete them after a restore, and its snapshot of the replaced
        state lacks the nested data.
        """
        for path in (self.root / BUILDING, self.root / INCOMING):
            if path_exists(path) and btrfs.list_nested(path):
                name = format_snapshot_id(REPLACED, path.stat().st_ctime, path.name)
                path.rename(self.root / f"{_STRANDED}{name}")
        for path in sorted(self.root.glob(f"{_STRANDED}*")):
            name = path.name.removeprefix(_STRANDED)
            try:
                if not self.has(name):
                    nested.take_flat_snapshot(path, self.root / name)
                self.delete(path.name)
            except (SwarmError, OSError) as error:
                # The data stays for the next attempt. Only a copy that is open can grow.
                log.warning("former_state_left", path=str(path), reason=reason_of(error))

    def _mark_replayed_writes(self, snapshots: Collection[str]) -> None:
        """Let `find_unchanged` see the synced writes that btrfs has recovered after a power cut."""
        live = btrfs.inspect_subvolume(self.root / LIVE)
        taken = (btrfs.inspect_subvolume(self.root / name).created for name in snapshots)
        if live.generation > max(live.change, live.created, *taken):
            os.utime(self.root / LIVE)
            btrfs.sync(self.root)

    @external
    def _format(self, size_bytes: int) -> None:
        check_support()
        draft = self._file.with_suffix(".new")
        draft.unlink(missing_ok=True)
        try:
            extend_file(draft, size_bytes)
            options = ("--quiet", "--nodiscard", "--metadata=single", "--data=single")
            done = subprocess.run(
                ["mkfs.btrfs", *options, _SECTOR_SIZE, str(draft)],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                check=False,
                timeout=_MKFS_SECONDS_MAX,
            )
            if done.returncode:
                raise RuntimeFailedError(f"mkfs.btrfs has failed: {done.stderr.strip()}")
            draft.rename(self._file)
        except subprocess.TimeoutExpired as error:
            raise RuntimeFailedError("mkfs.btrfs has not ended") from error
        finally:
            draft.unlink(missing_ok=True)
        sync_directory(self.directory)

    def exists(self) -> bool:
        """Tell whether the image was created."""
        return path_exists(self._file)

    def measure_present_size(self) -> int:
        """Return the size of the image; 0 before it is created."""
        return self.measure_size() if path_exists(self._file) else 0

    def measure_size(self) -> int:
        """Return the size of the image."""
        return self.space.measure_size()

    def grow(self, size_bytes: int) -> None:
        """Give the mounted file system at least a size."""
        self.space.grow(size_bytes)

    def measure(self) -> tuple[int, int]:
        """Return the used and the free bytes."""
        found = os.statvfs(self.root)
        return (found.f_blocks - found.f_bfree) * found.f_frsize, found.f_bavail * found.f_frsize

    def has(self, name: str) -> bool:
        """Tell whether a subvolume exists."""
        return path_exists(self.root / name)

    def delete(self, *names: str) -> None:
        """Delete subvolumes, with those inside them."""
        for name in names:
            self._flattened.pop(name, None)
            if self.has(name):
                btrfs.delete_nested(self.root / name)
            btrfs.delete_subvolume(self.root / name)

    def take_snapshot(self, name: str) -> None:
        """Snapshot the writable state, unless that was done before a crash."""
        if self.has(name):
            return
        if btrfs.list_nested(self.root / LIVE):
            self._flattened[name] = nested.take_flat_snapshot(self.root / LIVE, self.root / name)
        else:
            btrfs.create_snapshot(self.root / LIVE, self.root / name)

    def prepare_parent(self, name: str) -> None:
        """Let `btrfs receive` find a snapshot that was taken here, as the parent of an increment.

        Old versions, such as 6.2, look for the source of a cloned extent only among received ones.
        """
        parent = btrfs.inspect_subvolume(self.root / name)
        if not parent.is_received:
            btrfs.mark_received(self.begin_state(ALIAS, name), parent)

    def check_received(self, name: str) -> None:
        """Write a received snapshot to the disk; raise `RuntimeFailedError` unless it is whole."""
        btrfs.sync(self.root)
        state = btrfs.inspect_subvolume(self.root / name)
        if not (state.is_read_only and state.is_received):
            raise RuntimeFailedError("the snapshot has not arrived whole")

    def find_unchanged(self, names: Collection[str]) -> str:
        """Return one of some snapshots that has the present state; "" if none has."""
        states = {name: btrfs.inspect_subvolume(self.root / name) for name in names}

        def find() -> str:
            if version := nested.read_version(self.root / LIVE):
                return next((name for name in names if self._flattened.get(name) == version), "")
            live = btrfs.inspect_subvolume(self.root / LIVE)
            return next((name for name, state in states.items() if live.has_state_of(state)), "")

        if not find():
            return ""
        btrfs.sync(self.root)  # Writes through a memory map count only once they are flushed.
        return find()

    def begin_state(self, name: str, snapshot: str = "") -> Path:
        """Create a writable subvolume, empty or from a snapshot, and return its path."""
        self.delete(name)
        if snapshot:
            btrfs.create_snapshot(self.root / snapshot, self.root / name, is_read_only=False)
        else:
            btrfs.create_subvolume(self.root / name)
        return self.root / name

    def install_state(self, name: str, replaced: str = "") -> None:
        """Make a subvolume the writable state. A former one stays as the snapshot `replaced`."""
        btrfs.sync(self.root)
        if self.has(LIVE):
            assert replaced
            self.take_snapshot(replaced)
            kernel.exchange_paths(str(self.root / name), str(self.root / LIVE))
            self.delete(name)
        else:
            (self.root / name).rename(self.root / LIVE)
        btrfs.sync(self.root)

    def unmount(self) -> None:
        """Write all changes into the image, and unmount it."""
        if os.path.ismount(self.root):
            btrfs.sync(self.root)
        syscalls.unmount_all(str(self.root))

    def destroy(self) -> None:
        """Delete the copy. The record goes last, so that the next daemon finishes this."""
        syscalls.unmount_all(str(self.root))
        self._file.unlink(missing_ok=True)
        tree.remove(self.directory)
