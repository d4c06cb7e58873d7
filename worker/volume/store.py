"""Manages the volumes of this node, which are directories in the state directory.

    <state>/volumes/<name>/_data         what containers see
    <state>/volumes/<name>/volume.json   labels, options, collection; written last
    <state>/volumes/<name>/filling       a mark: its first content is not complete (worker.files)

As in Docker, the options `type=none,o=bind,device=/path` make a volume another name for a directory
of the host. Other file systems, and the volumes of plugins, are mounted while containers use them
(`volumemounts`). A directory without `volume.json` is left over from an interrupted
creation. The next creation completes it, or `sweep` removes it. A volume is renamed to `.gone-…`
before its content is deleted, and to `.trash-…` or `.purged-…` by `worker.trash`.
"""

from __future__ import annotations

import contextlib
import os
import posixpath
import threading
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from pathlib import Path, PurePosixPath

import msgspec
import structlog

from disk.files import sync_directory
from disk.replace import replace_file
from proto.access.collections import ROOT, is_within
from proto.errors import (
    ConflictError,
    InvalidError,
    NotFoundError,
    RuntimeFailedError,
    SwarmError,
)
from proto.ids import ContainerID
from proto.objects import Ownership
from proto.parsing.names import NAMESPACE_LABEL, check_volume_name, is_volume_name
from proto.services.choices import backup_labels_in
from proto.system.paths import is_directory, path_exists
from proto.world import draw_name
from worker.files import tree
from worker.options.mounts import VolumePath, VolumeRequest
from worker.runtime.api import ContainerConfig, ContainerMount
from worker.runtime.linux.procfs import list_mounts_below
from worker.volume.access import check_mount, name_taken
from worker.volume.mounts import VolumeMounts
from worker.volume.options import directory_of, filesystem_of
from worker.volume.plugins import LIST_SECONDS_MAX, VolumePlugin, plugin_names
from worker.volume.record import LOCAL_DRIVER, NOBODY, Volume

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

RECORD = "volume.json"
_DIRECTORY = "volumes"
DATA = "_data"
# No volume's name begins with a dot.
_DELETING = ".gone-"
UPLOADS = ".uploads"
"""The directory of `worker.upload`."""
TRASHED, PURGED = ".trash-", ".purged-"
# Held from reading a record until it is written: two collections may want one new name at once,
# through different stores of one directory.
_RECORDS_LOCK = threading.Lock()


class VolumeStore:
    """The volumes below one directory. Each call looks at the disk."""

    def __init__(self, state_dir: Path) -> None:
        """Use `<state_dir>/volumes`, which is created when it is needed."""
        self._root = state_dir / _DIRECTORY
        self._mounts = VolumeMounts(state_dir)
        # Volumes with a damaged record for which this was logged.
        self._damaged: set[str] = set()
        # The records as `all` has read them, with what their files looked like: there may be
        # thousands, and a changed record is another file.
        self._seen: dict[str, tuple[tuple[int, int], Volume]] = {}

    @property
    def root(self) -> Path:
        """The directory with all volumes, which may not exist yet."""
        return self._root

    def create(
        self,
        name: str,
        *,
        now: float,
        driver: str = "",
        labels: Mapping[str, str] | None = None,
        options: Mapping[str, str] | None = None,
        owner: ContainerID = NOBODY,
        collection: str = ROOT,
        check: Callable[[Volume], None] = lambda _: None,
        origin: str = "",
    ) -> Volume:
        """Return a volume; create it if it does not exist. With a plugin as driver, this blocks.

        A new one belongs to `collection`. `check` may reject an existing one, before any error
        tells something about it.

        Raises:
            InvalidError: the name is not valid, or an option is not supported.
            NotFoundError: this node does not have the driver.
            ConflictError: the volume exists with other options.
            RuntimeFailedError: the operating system has reported an error.
        """
        check_volume_name(name)
        driver, options = driver or LOCAL_DRIVER, options or {}
        if (existing := self._existing(name, driver, options, check)) is not None:
            return existing
        if driver != LOCAL_DRIVER:
            VolumePlugin(driver).create(name, options)
        elif filesystem_of(name, options) is None and options:
            device = directory_of(options)
            if not device.startswith("/") or not is_directory(Path(device)):
                raise InvalidError(
                    f'volume {name}: device "{device}" is not a directory on this node'
                )
        volume = Volume(
            name=name,
            mountpoint=str(self._root / name / DATA) if driver == LOCAL_DRIVER else "",
            driver=driver,
            labels=labels or {},
            options=options,
            created_at=now,
            owner=owner,
            collection=collection,
            origin=origin,
        )
        with _RECORDS_LOCK:
            if (existing := self._existing(name, driver, options, check)) is not None:
                return existing
            if collection != ROOT and any((self._root / name / DATA).glob("*")):
                raise name_taken(name)  # Its record is lost, or an operator has copied it here.
            self._write(volume)
        return volume

    def _existing(
        self, name: str, driver: str, options: Mapping[str, str], check: Callable[[Volume], None]
    ) -> Volume | None:
        existing = self._read(name)
        if existing is None:
            return None
        check(existing)
        if existing.driver != driver and (driver != LOCAL_DRIVER or options):
            raise ConflictError(f"volume {name} already exists with driver {existing.driver}")
        if options and dict(options) != dict(existing.options):
            message = f"volume {name} already exists with different options: remove it first"
            raise ConflictError(message)
        return existing

    def move(self, volume: Volume, collection: str) -> Volume:
        """Put a volume that `find` has returned into another collection.

        Raises:
            NotFoundError: it was removed meanwhile.
            RuntimeFailedError: the operating system has reported an error.
        """
        with _RECORDS_LOCK:
            stored = self._read(volume.name) or (None if volume.created_at else volume)
            if stored is None or stored.created_at != volume.created_at:
                raise _no_volume(volume.name)
            moved = msgspec.structs.replace(stored, collection=collection)
            self._write(moved)
        return moved

    def set_backup_labels(self, volume: Volume, labels: Mapping[str, str]) -> Volume:
        """Replace the backup labels of a volume, if `labels` has any or declares it for a stack.

        Raises:
            RuntimeFailedError: the operating system has reported an error.
        """
        wanted, present = backup_labels_in(labels), backup_labels_in(volume.labels)
        if wanted == present or not (wanted or NAMESPACE_LABEL in labels):
            return volume
        with _RECORDS_LOCK:
            stored = self._read(volume.name)
            if stored is None or stored.created_at != volume.created_at:
                return volume
            kept = stored.labels.items() - backup_labels_in(stored.labels).items()
            changed = msgspec.structs.replace(stored, labels=dict(sorted(kept)) | wanted)
            self._write(changed)
        return changed

    def put_replicated(self, volume: Volume) -> bool:
        """Store the record of a replicated volume; return False if another one has its name."""
        with _RECORDS_LOCK:
            stored = self._read(volume.name)
            if stored is not None and stored.replica_id != volume.replica_id:
                return False
            if stored != volume:
                self._write(volume)
        return True

    def list_replica_ids(self, names: Iterable[str]) -> list[str]:
        """Return the IDs of the replicated volumes among some names, sorted."""
        found = (self._read(name) for name in names if is_volume_name(name))
        return sorted(volume.replica_id for volume in found if volume and volume.replica_id)

    def create_staging(self) -> Path:
        """Create a directory for `install`. If the daemon ends before that, the next deletes it."""
        staging = self._root / f"{_DELETING}{draw_name(8)}"
        self._root.mkdir(mode=0o701, parents=True, exist_ok=True)
        staging.mkdir(mode=0o701)
        return staging

    def install(self, volume: Volume, directory: Path) -> None:
        """Make a directory with `DATA` a local volume, in one step.

        Raises:
            ConflictError: the name is taken.
        """
        check_volume_name(volume.name)
        target = self._root / volume.name
        record = msgspec.json.encode(msgspec.structs.replace(volume, mountpoint=str(target / DATA)))
        with _RECORDS_LOCK:
            if path_exists(target):
                raise name_taken(volume.name)
            stored = directory / RECORD
            if not path_exists(stored) or stored.read_bytes() != record:  # The disk may be full.
                replace_file(stored, record, mode=0o644)
            directory.rename(target)
            sync_directory(self._root)

    def rename(self, volume: Volume, name: str, labels: Mapping[str, str]) -> None:
        """Give an unused local volume another name and other labels; a repetition completes it."""
        directory = self._root / volume.name
        self.install(msgspec.structs.replace(volume, name=name, labels=labels), directory)

    def is_slow(self, request: VolumeRequest) -> bool:
        """Tell whether `resolve` may wait for a plugin or a file system."""
        if request.driver not in {"", LOCAL_DRIVER} or request.options:
            return True
        known = self._read(request.name)
        if known is None:
            return not request.is_anonymous and bool(plugin_names())
        return known.is_mounted

    def resolve(
        self,
        request: VolumeRequest,
        owner: ContainerID,
        now: float,
        user: ContainerID = NOBODY,
        *,
        ownership: Ownership = Ownership(),  # noqa: B008 -- frozen
    ) -> VolumePath:
        """Create the volume for a container's mount if it is missing, and return its paths.

        A path inside of the volume is resolved later, when it is mounted.

        Args:
            request: what the container wants.
            owner: the container with which an anonymous volume is removed.
            now: seconds since the epoch.
            user: the container, which gives the volume back by `release`; by default the owner.
            ownership: the container's collection, which a new volume gets, and what it may mount.

        Raises:
            SwarmError: see `create`; or the volume cannot be mounted.
        """
        known = self._read(request.name) if is_volume_name(request.name) else None
        if known is not None and known.replica_id:
            return _resolve_replicated(request, known, ownership, is_task=user == NOBODY)
        if known is None and user == NOBODY and request.labels:
            self.adopt(request, ownership)
        driver = request.driver or self._driver_of(request)
        if driver not in {request.driver, LOCAL_DRIVER} and not ownership.has_host_access:
            raise name_taken(request.name)
        volume = self.create(
            request.name,
            now=now,
            driver=driver,
            labels=request.labels,
            options=request.options,
            owner=owner if request.is_anonymous else NOBODY,
            collection=ownership.collection,
            check=partial(check_mount, request, ownership),
            origin=request.origin,
        )
        if is_within(volume.collection, ownership.collection):
            volume = self.set_backup_labels(volume, request.labels)
        directory = self._root / volume.name
        if volume.is_mounted:
            path = self._mounts.acquire(volume, directory, user or owner)
            if path != volume.mountpoint:
                with _RECORDS_LOCK:
                    stored = self._read(volume.name) or volume
                    self._write(msgspec.structs.replace(stored, mountpoint=path))
            return VolumePath(path=path, record=str(directory))
        return VolumePath(path=volume.path, record=str(directory), is_own=not volume.reaches_host)

    def adopt(
        self, request: VolumeRequest, ownership: Ownership, owner: ContainerID = NOBODY
    ) -> None:
        """Rename the anonymous volume that a mount takes over; its container may still run.

        With `owner`, only a volume of that container is renamed.
        """
        from proto.volumes.anonymous import parse_adoptions  # noqa: PLC0415 -- only with volumes

        name = parse_adoptions(request.labels).get(request.name, "")
        old = self._read(name) if is_volume_name(name) else None
        if old is None or old.reaches_host or not old.access.belongs_to(ownership):
            return
        if owner and old.owner not in {owner, NOBODY}:
            return
        # After a crash in the middle of the rename, it already has the new record.
        if old.owner or parse_adoptions(old.labels).get(request.name) == name:
            self.rename(msgspec.structs.replace(old, owner=NOBODY), request.name, request.labels)

    def _driver_of(self, request: VolumeRequest) -> str:
        """Return who has a volume whose driver is not named; "" if nobody has it yet."""
        if request.is_anonymous or request.options or self._read(request.name) is not None:
            return ""
        try:
            return self.find(request.name).driver
        except NotFoundError:
            return ""

    def has_mounts(self, user: ContainerID) -> bool:
        """Tell whether `release` has something to do for a container."""
        return self._mounts.has_any(user)

    def release(self, user: ContainerID) -> None:
        """Give back the volumes that were mounted for a container, which has ended. This blocks."""
        self._mounts.release(user, self.inspect, self._root)

    def kept_inside(self, mount: ContainerMount) -> ContainerMount:
        """Return a bind mount whose source cannot lead out of a volume, if it is inside of one.

        The source of a bind mount may be a path inside of a volume. A container with this volume
        can replace parts of the path, for example by links. So it is treated as a mount of a part
        of the volume.
        """
        parts = PurePosixPath(posixpath.normpath(mount.source)).parts
        top = (*PurePosixPath(self._root).parts, "", DATA)
        inside = len(top)
        if len(parts) <= inside or parts[: inside - 2] != top[:-2] or parts[inside - 1] != DATA:
            return mount
        return msgspec.structs.replace(
            mount,
            source=str(PurePosixPath(*parts[:inside])),
            subpath=str(PurePosixPath(*parts[inside:], mount.subpath)),
            fill_record="",
        )

    def exists(self, name: str) -> bool:
        """Tell whether a volume has a record, even a damaged one."""
        return is_volume_name(name) and path_exists(self._root / name / RECORD)

    def list_names(self) -> list[str]:
        """Return the names of the volumes' directories, sorted."""
        names = os.listdir(self._root) if is_directory(self._root) else []  # noqa: PTH208 -- names
        return sorted(filter(is_volume_name, names))

    def read_change_time(self) -> int:
        """Return when a volume was last created or removed, in nanoseconds; 0 if none ever was."""
        try:
            return self._root.stat().st_mtime_ns
        except FileNotFoundError:
            return 0

    def all(self) -> list[Volume]:
        """Return all volumes, sorted by name, except those with a damaged record.

        For such a volume, the other methods raise an error.
        """
        found: dict[str, tuple[tuple[int, int], Volume]] = {}
        for name in self.list_names():
            try:
                status = os.stat(f"{self._root}/{name}/{RECORD}")  # noqa: PTH116 -- thousands
            except OSError:
                continue
            look, seen = (status.st_ino, status.st_mtime_ns), self._seen.get(name)
            try:
                volume = seen[1] if seen and seen[0] == look else self._read(name)
            except RuntimeFailedError as error:
                if name not in self._damaged:
                    self._damaged.add(name)
                    log.warning("volume_damaged", volume=name, error=error.message)
                continue
            if volume is not None:
                found[name] = (look, volume)
        self._seen = found
        return [volume for _, volume in found.values()]

    def listed(self) -> tuple[list[Volume], tuple[str, ...]]:
        """Return all volumes, also those that plugins have without this node's doing. This blocks.

        Nothing is stored for the latter, as a plugin may have thousands of all nodes.

        Returns:
            The volumes, sorted by name, and what could not be asked, for the user.
        """
        known = {volume.name: volume for volume in self.all()}
        warnings = []
        for driver in plugin_names():
            plugin = VolumePlugin(driver, seconds_max=LIST_SECONDS_MAX)
            try:
                found = {one.name: one for one in plugin.volumes() if is_volume_name(one.name)}
                for name in self._forget_gone(plugin, found, known.values()):
                    del known[name]
            except SwarmError as error:
                warnings.append(error.message)
                continue
            for name, one in found.items():
                known.setdefault(name, _of_plugin(driver, name, one.mountpoint))
        return [known[name] for name in sorted(known)], tuple(warnings)

    def find(self, name: str) -> Volume:
        """Return one volume, also one that a plugin has without this node's doing. This blocks.

        Raises:
            NotFoundError: the volume does not exist, or not any more.
        """
        known = self._read(name) if is_volume_name(name) else None
        if known is not None and (
            known.is_local or known.replica_id or self._mounts.is_used(known)
        ):
            return known
        for driver in plugin_names() if known is None else (known.driver,):
            try:
                if VolumePlugin(driver, seconds_max=LIST_SECONDS_MAX).has(name):
                    return known or _of_plugin(driver, name)
            except SwarmError as error:
                if known is not None:
                    return known
                log.warning("volume_plugin_not_asked", driver=driver, error=error.message)
        raise _no_volume(name)

    def _forget_gone(
        self, plugin: VolumePlugin, listed: Collection[str], known: Iterable[Volume]
    ) -> list[str]:
        """Forget volumes of a plugin that were removed elsewhere, such as at another node."""
        gone = [
            volume.name
            for volume in known
            if volume.driver == plugin.name
            and not volume.replica_id
            and volume.name not in listed
            and not self._mounts.is_used(volume)
            and not plugin.has(volume.name)
        ]
        for name in gone:
            self.delete(self.set_aside(name))
        return gone

    def inspect(self, name: str) -> Volume:
        """Return one volume.

        Raises:
            NotFoundError: the volume does not exist.
        """
        volume = self._read(name) if is_volume_name(name) else None
        if volume is None:
            raise _no_volume(name)
        return volume

    def remove(self, name: str) -> None:
        """Delete a volume with its content, but not the content of a `device`. This blocks.

        The caller has to check that no container uses it.

        Raises:
            NotFoundError: the volume does not exist.
            RuntimeFailedError: the operating system has reported an error.
        """
        self.remove_by_plugin(name)
        self.delete(self.set_aside(name))

    def remove_by_plugin(self, name: str, *, is_forced: bool = False) -> None:
        """Have the plugin of a volume remove its content, before `set_aside`. This may block.

        Raises:
            SwarmError: it has failed, and the removal is not forced.
        """
        try:
            volume = self.find(name)
            if volume.is_local or volume.replica_id:
                return
            if self._read(name) is None:
                self._write(volume)  # It goes the way of all volumes.
        except RuntimeFailedError:
            return  # Its record is damaged.
        try:
            VolumePlugin(volume.driver).remove(name)
        except SwarmError as error:
            if not is_forced:
                raise
            log.warning("volume_left_to_plugin", volume=name, error=error.message)

    def set_aside(self, name: str, new_name: str = "") -> Path:
        """Rename a volume's directory, and return its new path for `delete`.

        This is quick. From then on, a request for the same name creates a new volume, so that
        nobody writes into the content that is being deleted.

        Raises:
            NotFoundError: the volume does not exist.
            RuntimeFailedError: the operating system has reported an error; the volume is unchanged.
        """
        try:
            volume = self.inspect(name)
            if volume.is_mounted:
                self._mounts.unmount(volume)
        except RuntimeFailedError as error:
            # A volume with a damaged record cannot be used, but users can remove it.
            log.warning("damaged_volume_removed", volume=name, error=error.message)
        self._damaged.discard(name)
        aside = self._root / (new_name or f"{_DELETING}{draw_name(8)}")
        try:
            (self._root / name).rename(aside)
        except OSError as error:
            raise RuntimeFailedError(f"cannot remove volume {name}: {error.strerror}") from error
        return aside

    def delete(self, aside: Path) -> None:
        """Delete the content of a volume that `set_aside` has renamed. This blocks.

        Raises:
            RuntimeFailedError: the operating system has reported an error; `sweep` tries again.
        """
        try:
            tree.remove(aside)
        except OSError as error:
            message = (
                f"cannot delete the content of a removed volume, {aside}: {error.strerror}; the "
                "daemon will try again at its next start"
            )
            raise RuntimeFailedError(message) from error

    def users_among(
        self, containers: Iterable[ContainerConfig]
    ) -> Mapping[str, tuple[ContainerID, ...]]:
        """Return, for each volume that some of these containers mount, the containers."""
        names = {str(directory / DATA): {directory.name} for directory in self._directories()}
        for volume in self.all():
            names.setdefault(volume.path, set()).add(volume.name)
        uses: dict[str, tuple[ContainerID, ...]] = {}
        for container in containers:
            for source in {mount.source for mount in container.mounts}:
                for name in names.get(source, ()):
                    uses[name] = (*uses.get(name, ()), container.id)
        return uses

    def map_owners(self, only: str = "") -> dict[str, ContainerID]:
        """Return the owner of each volume of `all`, or `only` of one; NOBODY for most."""
        if not only:
            return {volume.name: volume.owner for volume in self.all()}
        try:
            return {only: self.inspect(only).owner}
        except NotFoundError, RuntimeFailedError:  # `all` also leaves out a damaged record.
            return {}

    def owned_by(self, owner: ContainerID) -> list[Volume]:
        """Return the anonymous volumes of a container, sorted by name."""
        assert owner
        return [volume for volume in self.all() if volume.owner == owner]

    def has_rests(self) -> bool:
        """Tell whether `sweep` has something to remove."""
        return any(not path_exists(rest / RECORD) or _is_rest(rest) for rest in self._directories())

    def _directories(self) -> list[Path]:
        found = self._root.iterdir() if is_directory(self._root) else ()
        return [path for path in found if not is_in_trash(path.name) and path.name != UPLOADS]

    def sweep(self) -> None:
        """Remove directories that interrupted creations and removals have left. This blocks.

        Failures are only logged, so that the daemon starts all the same.
        """
        for directory in self._directories():
            if _is_rest(directory):
                try:
                    self.delete(directory)
                except RuntimeFailedError as error:
                    log.warning("volume_rest_not_removed", error=error.message)
                continue
            if path_exists(directory / RECORD):
                continue
            # A volume with content has lost its record in another way, so it is not deleted.
            with contextlib.suppress(OSError):
                for unfinished in directory.glob(f"{RECORD}.*"):
                    unfinished.unlink()
                if path_exists(directory / DATA):
                    (directory / DATA).rmdir()
                directory.rmdir()

    def _read(self, name: str) -> Volume | None:
        record = self._root / name / RECORD
        try:
            volume = msgspec.json.decode(record.read_bytes(), type=Volume)
            if volume.name == name or not volume.is_local:
                return volume
            # `rename` has written the record, and not moved the directory yet.
            return msgspec.structs.replace(
                volume, name=name, mountpoint=str(record.with_name(DATA))
            )
        except FileNotFoundError, NotADirectoryError:
            return None
        except (OSError, msgspec.MsgspecError) as error:
            message = (
                f"cannot read the record {record} of volume {name} ({error}); the volume's content "
                f"is in {self._root / name / DATA}: restore the record, or remove the volume "
                f"(swarm volume rm {name})"
            )
            raise RuntimeFailedError(message) from error

    def _write(self, volume: Volume) -> None:
        directory = self._root / volume.name
        try:
            self._root.mkdir(mode=0o701, parents=True, exist_ok=True)
            directory.mkdir(mode=0o701, exist_ok=True)
            (directory / DATA).mkdir(mode=0o755, exist_ok=True)
            # Two containers may need a new volume at once.
            replace_file(
                directory / RECORD,
                msgspec.json.encode(volume),
                mode=0o644,
                temporary=directory / f"{RECORD}.{draw_name(8)}",
            )
            sync_directory(self._root)
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot create volume {volume.name}: {error.strerror}"
            ) from error


def _resolve_replicated(
    request: VolumeRequest, volume: Volume, ownership: Ownership, *, is_task: bool
) -> VolumePath:
    check_mount(request, ownership, volume)
    is_plain = request.driver in {"", LOCAL_DRIVER} and not request.options
    if not is_plain and request.driver != volume.driver:
        raise ConflictError(f"volume {volume.name} already exists with driver {volume.driver}")
    if not is_task:
        raise ConflictError(f"volume {volume.name} is replicated, so only a service can mount it")
    record = str(Path(volume.mountpoint).parent)
    return VolumePath(path=volume.mountpoint, record=record, is_own=True)


def _no_volume(name: str) -> NotFoundError:
    return NotFoundError("volume", name, f"get {name}: no such volume")


def _of_plugin(driver: str, name: str, mountpoint: str = "") -> Volume:
    """Describe a volume that a plugin has, and this node has not used yet."""
    return Volume(name=name, mountpoint=mountpoint, driver=driver)


def is_in_trash(name: str) -> bool:
    """Tell whether a directory of volumes or of their copies belongs to `worker.trash`."""
    return name.startswith((TRASHED, PURGED))


def _is_rest(directory: Path) -> bool:
    """Tell whether a directory is left over from the removal of a volume."""
    return directory.name.startswith(_DELETING)


def list_inner_mounts(state_dir: Path) -> tuple[tuple[str, str], ...]:
    """Return the volume and the path of each file system that is mounted inside a volume."""
    found = set()
    for point in list_mounts_below(state_dir / _DIRECTORY):
        name, *rest = point.parts
        if rest[1:] and rest[0] == DATA:
            found.add((name, "/".join(rest[1:])))
    return tuple(sorted(found))
