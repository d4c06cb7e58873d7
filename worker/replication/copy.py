"""What the owner's and the standby's work on one copy share: its record and its snapshots."""

from __future__ import annotations

import asyncio
import secrets
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, TypeVar

from msgspec.structs import replace

from disk import jobthread
from overlay.netns import uncancelled
from proto.objects import ReplicatedVolume
from proto.replication.snapshots import SYNC, format_snapshot_id, get_kind
from worker.replication.host import ReplicationHost
from worker.replication.image import CopyRecord, Image

T = TypeVar("T")


async def run_blocking(work: Callable[..., T], *arguments: object) -> T:
    """Run work on the disk in a thread. A cancelled caller waits for its end."""
    return await uncancelled(jobthread.begin(partial(work, *arguments)))


class Copy:
    """One copy of a volume.

    Attributes:
        record: as it is on the disk.
        snapshots: the complete ones, once the file system is mounted (`is_open`).
        pins: how many transfers use each snapshot.
        lock: is held while subvolumes are created or deleted.
    """

    def __init__(self, host: ReplicationHost, image: Image, record: CopyRecord) -> None:
        """Begin with a record that is stored."""
        self.host = host
        self.image = image
        self.record = record
        self.snapshots: set[str] = set()
        self.is_open = False
        self.pins: Counter[str] = Counter()
        self.lock = asyncio.Lock()
        self._saving = asyncio.Lock()

    @property
    def row(self) -> ReplicatedVolume:
        """The newest row that this node has stored."""
        return self.record.row

    @property
    def bases(self) -> list[str]:
        """The snapshots that exist only for replication, sorted."""
        return sorted(name for name in self.snapshots if get_kind(name) == SYNC)

    @property
    def shown(self) -> list[str]:
        """The snapshots that users see, sorted."""
        return sorted(name for name in self.snapshots if get_kind(name) != SYNC)

    async def save(self, **changes: Any) -> None:
        """Change the record, on the disk first."""

        async def write() -> None:
            record = replace(self.record, **changes)
            if record != self.record:
                await jobthread.begin(partial(self.image.write_record, record))
                self.record = record

        async with self._saving:
            await uncancelled(write())

    def name_snapshot(self, kind: str) -> str:
        """Return the ID for a snapshot that is taken now."""
        return format_snapshot_id(kind, self.host.clock.wall(), secrets.token_hex(6))

    async def take_snapshot(self, name: str) -> None:
        """Snapshot the writable state; the caller holds the lock."""

        async def take() -> None:
            await jobthread.begin(partial(self.image.take_snapshot, name))
            self.snapshots.add(name)

        await uncancelled(take())

    async def delete_snapshots(self, names: Iterable[str]) -> None:
        """Delete snapshots, except those that a transfer uses; the caller holds the lock."""
        if gone := sorted(name for name in names if name in self.snapshots and not self.pins[name]):
            self.snapshots.difference_update(gone)
            await run_blocking(self.image.delete, *gone)
