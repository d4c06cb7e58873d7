"""What the owner's and the standby's work on one copy share: its record and its snapshots."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from msgspec.structs import replace

from disk import jobthread
from overlay.kernel.netns import uncancelled
from proto.objects import ReplicatedVolume
from proto.volumes.replication.snapshots import SYNC, format_snapshot_id, get_kind
from proto.world import draw_name
from worker.replication.btrfs import syscalls
from worker.replication.cutparts import CutPart, write_parts
from worker.replication.host import ReplicationHost
from worker.replication.image import CopyRecord, Image

_DUPLICATE = "duplicate"


async def run_blocking[T](work: Callable[..., T], *arguments: object) -> T:
    """Run work on the disk in a thread. A cancelled caller waits for its end."""
    return await uncancelled(jobthread.begin(partial(work, *arguments)))


class Copy:
    """One copy of a volume.

    Attributes:
        record: as it is on the disk.
        snapshots: the complete ones, once the file system is mounted (`is_open`).
        newest: the owner's last snapshot for replication.
        parts: a standby's parts of cuts, newest first.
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
        self.newest = ""
        self.parts: tuple[CutPart, ...] = ()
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

    @property
    def is_restoring(self) -> bool:
        """Whether the row asks for a restore that has not happened yet."""
        return bool(self.row.restoring) and self.record.replaced != self.row.replaced

    async def save_parts(self, parts: tuple[CutPart, ...]) -> None:
        """Change the parts of cuts. A new confirmation of the same ones is not worth a write."""

        async def write() -> None:
            if [(p.cut, p.snapshot, p.since) for p in parts] != [
                (p.cut, p.snapshot, p.since) for p in self.parts
            ]:
                await jobthread.begin(partial(write_parts, self.image, parts))
            self.parts = parts

        async with self._saving:
            await uncancelled(write())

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
        return format_snapshot_id(kind, self.host.clock.wall(), draw_name(6))

    async def take_snapshot(self, name: str) -> None:
        """Snapshot the writable state; the caller holds the lock."""

        async def take() -> None:
            await jobthread.begin(partial(self.image.take_snapshot, name))
            self.snapshots.add(name)

        await uncancelled(take())

    async def capture(self, *, may_create: bool = True) -> str:
        """Return a snapshot with all writes until now, pinned once; "" if it may not create it."""
        async with self.lock:
            known = [self.newest] if self.newest in self.snapshots else self.bases
            name = await run_blocking(self.image.find_unchanged, known)
            if not name and may_create:
                await self.take_snapshot(name := self.name_snapshot(SYNC))
            if name:
                self.newest = name
                self.pins[name] += 1
        return name

    async def duplicate_snapshot(self, source: str, name: str) -> None:
        """Keep a snapshot's content under a second name; the caller holds the lock."""

        def duplicate() -> None:
            # A direct snapshot of a received one would count as received, too.
            try:
                syscalls.create_snapshot(
                    self.image.begin_state(_DUPLICATE, source), self.image.root / name
                )
            finally:
                self.image.delete(_DUPLICATE)

        async def take() -> None:
            await jobthread.begin(duplicate)
            self.snapshots.add(name)

        if name not in self.snapshots:
            await uncancelled(take())

    async def delete_snapshots(self, names: Iterable[str]) -> None:
        """Delete snapshots, except those that a transfer uses; the caller holds the lock."""
        if gone := sorted(name for name in names if name in self.snapshots and not self.pins[name]):
            self.snapshots.difference_update(gone)
            await run_blocking(self.image.delete, *gone)
