"""Keeps the unfinished uploads of this node, and makes finished ones volumes. All methods block.

<volumes>/.uploads/<boot>.<key>/contents/<stamp>   the files, or their beginnings
<volumes>/.uploads/<boot>.<key>/<attempt>          becomes the volume's directory
"""

from __future__ import annotations

import hashlib
import heapq
import os
from collections.abc import Iterator
from pathlib import Path

from disk.files import sync_directory
from proto.errors import ConflictError
from proto.system.paths import is_directory, path_exists
from proto.volumes.uploads import KEPT_SECONDS, RESUMED_FILES_MAX
from proto.world import draw_name
from worker.copying.volumes import find_volume
from worker.files import filling, tree
from worker.runtime.linux import procfs
from worker.runtime.project.claims import CLAIMS
from worker.upload.receiving import Receiver
from worker.volume.access import name_taken
from worker.volume.record import Volume
from worker.volume.store import DATA, UPLOADS, VolumeStore

_CONTENTS = "contents"


class Staging:
    """The upload for one name in one collection."""

    def __init__(self, volumes: VolumeStore, name: str, collection: str) -> None:
        """Look at nothing yet."""
        self._volumes, self._name, self._collection = volumes, name, collection
        key = hashlib.sha256(f"{name}/{collection}".encode()).hexdigest()[:32]
        self._directory = volumes.root / UPLOADS / f"{procfs.boot_id()}.{key}"
        self._contents = self._directory / _CONTENTS

    def check_name(self) -> Volume | None:
        """Return the empty volume that the upload would fill; raises `ConflictError` for others."""
        volume = find_volume(self._volumes, self._name)
        if volume is None:
            return None
        if volume.collection != self._collection or volume.reaches_host or volume.replica_id:
            raise name_taken(self._name)
        with os.scandir(volume.path) as entries:
            if next(entries, None) is not None:
                raise ConflictError(f"volume {self._name} has data, which no upload replaces")
        return volume

    def _list_sizes(self) -> Iterator[tuple[int, str]]:
        if is_directory(self._contents):
            with os.scandir(self._contents) as entries:
                yield from ((entry.stat().st_size, entry.name) for entry in entries)

    def measure(self) -> int:
        """Return how many bytes earlier attempts have left."""
        return sum(size for size, _ in self._list_sizes())

    def begin(self, now: float) -> tuple[str, dict[str, int]]:
        """End earlier attempts; return a new one, and the sizes of their files by stamp."""
        self._volumes.root.mkdir(mode=0o701, parents=True, exist_ok=True)
        for directory in (self._directory.parent, self._directory, self._contents):
            directory.mkdir(mode=0o700, exist_ok=True)
        for earlier in [path for path in self._directory.iterdir() if path != self._contents]:
            tree.remove(earlier.rename(self._directory / f"ended.{draw_name(8)}"))
        attempt = draw_name(16)
        (self._directory / attempt).mkdir(mode=0o701)
        self.renew(attempt, now)
        largest = heapq.nlargest(RESUMED_FILES_MAX, self._list_sizes())
        return attempt, {stamp: size for size, stamp in largest}

    def renew(self, attempt: str, now: float) -> Path:
        """Keep an attempt from expiring; return its directory, or raise `ConflictError`."""
        directory = self._directory / attempt
        if not attempt.isalnum() or attempt == _CONTENTS or not is_directory(directory):
            raise ConflictError(
                f"this upload of volume {self._name} has expired, or another one has replaced it"
            )
        os.utime(self._directory, (now, now))
        return directory

    def open_receiver(self, attempt: str, now: float) -> Receiver:
        """Return what takes the stream of an attempt."""
        return Receiver(self.renew(attempt, now), self._contents)

    def complete(self, attempt: str, now: float) -> None:
        """Note that the whole tree is on the disk. Even a task that empties it gets no seed."""
        filling.mark_seeded(self.renew(attempt, now))

    def release_contents(self, attempt: str, now: float) -> None:
        """Precede `install`: no later upload may take a file that tasks have written to."""
        if not filling.is_seeded(self.renew(attempt, now)):
            raise ConflictError(f"the upload of volume {self._name} is incomplete")
        tree.remove(self._contents)

    def install(self, attempt: str, volume: Volume) -> None:
        """Make an attempt the volume, which no container may use. This is quick."""
        directory = self.renew(attempt, volume.created_at)
        if self.check_name() is None:
            self._volumes.install(volume, directory)
            return
        target = self._volumes.root / self._name
        (directory / CLAIMS).rename(target / CLAIMS)
        (directory / DATA).rename(target / DATA)  # This fails unless that is still empty.
        filling.mark_seeded(target)
        sync_directory(target)

    def discard(self) -> None:
        """Remove all attempts."""
        tree.remove(self._directory)


def remove_abandoned(volumes: VolumeStore, now: float, idle_seconds: float | None = None) -> bool:
    """Remove the uploads that nobody has continued, and those from before a reboot.

    Returns:
        Whether any is left.
    """
    root, boot = volumes.root / UPLOADS, procfs.boot_id()
    for directory in list(root.iterdir()) if path_exists(root) else ():
        is_idle = directory.stat().st_mtime < now - (idle_seconds or KEPT_SECONDS)
        if is_idle or not directory.name.startswith(boot):
            tree.remove(directory)
    return path_exists(root) and any(root.iterdir())
