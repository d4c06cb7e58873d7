"""Expires the entries of a node's trash, has them give way, and carries out managers' orders."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from pathlib import Path

import structlog
from msgspec.structs import replace

from disk import jobthread
from proto.clock import Clock
from proto.errors import RuntimeFailedError, SwarmError, reason_of
from proto.system.storedtimes import estimate_age
from proto.volumes.trash import UNKNOWN_SIZE, TrashEntry, create_gone_error
from worker.diskspace import measure_shortage, spare_bytes
from worker.files import tree
from worker.trash import choices
from worker.trash.store import Trash, TrashedCopies
from worker.volume.orders import read_orders
from worker.volume.store import VolumeStore

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

EXPIRED, DISK_SHORT, REQUEST, TOO_MANY, ASKED = "expired", "disk", "request", "limit", "user"
"""Why an entry is purged."""
LOOK_SECONDS = 2.0
REMEMBERED_SECONDS = 48 * 3600.0
"""How long a removal without data is remembered for the leader."""
MEASURE_SECONDS_MAX, DELETE_SECONDS_MAX = 1.0, 15.0
"""How long an answer waits for sizes, and for a deletion. Both go on afterwards."""
_RETRY_SECONDS = 300.0

Announce = Callable[[str, TrashEntry, str], None]
"""Is called with an event's action, its entry, and the cause of a purge."""
FreeFirst = Callable[[], Awaitable[tuple[int, bool]]]
"""Deletes what can be fetched or sent again. Returns how much it has freed that the file system may
not show yet, and whether more is about to follow."""


class TrashKeeper:
    """The trash of a node."""

    def __init__(
        self,
        volumes: VolumeStore,
        copies: TrashedCopies | None,
        clock: Clock,
        announce: Announce,
        free_first: FreeFirst | None = None,
    ) -> None:
        """Do nothing until `keep` is called."""
        self._free_first = free_first
        self.trash = Trash(volumes, copies)
        self._volumes = volumes
        self._clock = clock
        self._announce = announce
        self._sizes: dict[str, int] = {}
        # When each entry was removed, by the monotonic clock.
        self._removed_at: dict[str, float] = {}
        self._finished_at: dict[str, float] = {}
        self._measuring: asyncio.Future[None] | None = None
        self._giving_way = asyncio.Lock()

    async def keep(self) -> None:
        """Work until the trash is empty."""
        while entries := await self._list():
            kept = [entry for entry in entries if entry.is_kept]
            try:
                await self._expire(kept)
                await self._relieve_disks(kept)
                await self._clean_up([entry for entry in entries if not entry.is_kept])
            except OSError as error:
                log.warning("trash_not_kept", reason=reason_of(error))
            await asyncio.sleep(LOOK_SECONDS)

    async def _list(self) -> list[TrashEntry]:
        entries = await jobthread.begin(self.trash.list_entries)
        wall, now, known = self._clock.wall(), self._clock.monotonic(), self._removed_at
        self._removed_at = {
            entry.id: known.get(entry.id, now - estimate_age(entry.removed_at, wall))
            for entry in entries
        }
        for table in (self._sizes, self._finished_at):
            for key in table.copy().keys() - self._removed_at.keys():
                del table[key]
        return entries

    def _measure_age(self, entry: TrashEntry) -> float:
        now = self._clock.monotonic()
        return now - self._removed_at.get(entry.id, now)

    async def _expire(self, kept: list[TrashEntry]) -> None:
        seconds = read_orders(self._volumes).trash_seconds if kept else 0.0
        if expired := [entry for entry in kept if self._measure_age(entry) >= seconds]:
            await self._purge(expired, EXPIRED)
        else:
            await self._purge(choices.choose_surplus(kept, choices.ENTRIES_MAX), TOO_MANY)

    async def _relieve_disks(self, kept: list[TrashEntry]) -> None:
        """Purge what ends a disk's shortage, or else what ends its being full; nothing in vain."""
        for is_replicated in sorted({entry.is_replicated for entry in kept}):
            first = next(entry for entry in kept if entry.is_replicated is is_replicated)
            root = self.trash.locate(first).parent
            if measure_shortage(root) <= 0:
                continue
            freed_bytes, is_pending = await self._free_first() if self._free_first else (0, False)
            async with self._giving_way:
                entries = await self._list_measured(root)
                goals = [0 if is_pending else measure_shortage(root), -spare_bytes(root)]
                found = (choices.choose_for_room(entries, goal - freed_bytes) for goal in goals)
                if chosen := next(filter(None, found), None):
                    await self._purge(chosen, DISK_SHORT)
                    return

    async def _list_measured(self, directory: Path) -> list[TrashEntry]:
        entries = self._select_on_disk(await self._list(), directory)
        await jobthread.begin(partial(self._measure_all, entries))
        return [replace(entry, size_bytes=self._sizes.get(entry.id, 0)) for entry in entries]

    def _select_on_disk(self, entries: list[TrashEntry], directory: Path) -> list[TrashEntry]:
        roots = {entry.id: self.trash.locate(entry).parent for entry in entries if entry.is_kept}
        device = directory.stat().st_dev
        shared = {root for root in set(roots.values()) if root.stat().st_dev == device}
        return [entry for entry in entries if roots.get(entry.id) in shared]

    async def _clean_up(self, purged: list[TrashEntry]) -> None:
        """Complete the deletions that a crash or an error has ended, and forget old removals."""
        surplus = {entry.id for entry in choices.choose_surplus(purged, choices.REMEMBERED_MAX)}
        now = self._clock.monotonic()
        for entry in purged:
            # Whoever has begun a deletion usually completes it before the next look.
            due_at = self._finished_at.setdefault(entry.id, now + LOOK_SECONDS / 2)
            if now < due_at:
                continue
            if entry.id in surplus or self._measure_age(entry) >= REMEMBERED_SECONDS:
                work = self.trash.forget
            elif self.trash.is_unfinished(entry):
                work = self.trash.finish
            else:
                work = None
            self._finished_at[entry.id] = now + _RETRY_SECONDS
            try:
                if work is not None:
                    await jobthread.begin(partial(work, entry))
            except (SwarmError, OSError) as error:
                log.warning("volume_rest_not_removed", reason=reason_of(error))

    def _give_up(self, entries: Iterable[TrashEntry], cause: str) -> list[TrashEntry]:
        purged = []
        for entry in filter(None, map(self.trash.give_up, entries)):
            log.info("volume_purged", volume=entry.name, id=entry.id, cause=cause)
            self._announce("purge", entry, cause)
            purged.append(entry)
        return purged

    def _delete(self, purged: Iterable[TrashEntry]) -> str:
        """Return the last error; `_clean_up` tries again."""
        failure = ""
        for entry in purged:
            try:
                self.trash.finish(entry)
            except SwarmError as error:
                log.warning("volume_rest_not_removed", reason=(failure := error.message))
        return failure

    async def _purge(self, entries: Iterable[TrashEntry], cause: str) -> None:
        if purged := self._give_up(entries, cause):
            await jobthread.begin(partial(self._delete, purged))

    def _measure(self, entry: TrashEntry) -> int:
        if (size := self._sizes.get(entry.id)) is None:
            size = self._sizes[entry.id] = tree.size_bytes(str(self.trash.locate(entry)))
        return size

    def _measure_all(self, entries: Iterable[TrashEntry]) -> None:
        for entry in entries:
            try:
                self._measure(entry)
            except OSError as error:  # It may be purged or restored meanwhile.
                log.debug("trashed_volume_not_measured", id=entry.id, reason=reason_of(error))

    async def make_room(self, directory: Path, needed_bytes: int, collection: str) -> None:
        """Implement `worker.diskspace.MakeRoom`; nothing is purged unless the request then fits."""
        async with self._giving_way:
            measured = await self._list_measured(directory)
            missing = needed_bytes - spare_bytes(directory)
            await self._purge(choices.choose_for_room(measured, missing, collection), REQUEST)

    async def list_kept(self, references: Collection[str] | None = None) -> list[TrashEntry]:
        """Return the entries with some IDs or names; or all, with the sizes that are known soon."""
        kept = [entry for entry in await self._list() if entry.is_kept]
        if references is not None:
            kept = [entry for entry in kept if entry.id in references or entry.name in references]
        elif any(entry.id not in self._sizes for entry in kept):
            if self._measuring is None or self._measuring.done():
                self._measuring = jobthread.begin(partial(self._measure_all, kept[::-1]))
            await asyncio.wait([self._measuring], timeout=MEASURE_SECONDS_MAX)
        end = self._clock.wall() + read_orders(self._volumes).trash_seconds
        return [
            replace(
                entry,
                size_bytes=self._sizes.get(entry.id, UNKNOWN_SIZE),
                expires_at=end - self._measure_age(entry),
            )
            for entry in kept
        ]

    async def restore(self, entry_id: str, name: str, collection: str) -> None:
        """Make an entry a local volume again.

        Raises:
            SwarmError: see `Trash.restore`.
        """
        for entry in await self.list_kept([entry_id]):
            if entry.id == entry_id and not entry.is_replicated:
                await jobthread.begin(partial(self.trash.restore, entry, name, collection))
                self._announce("create", replace(entry, name=name, collection=collection), "")
                return
        raise create_gone_error(entry_id)

    async def purge(self, entry_ids: Collection[str]) -> None:
        """Delete entries for good; those that are gone are ignored.

        Raises:
            RuntimeFailedError: some of their data could not be deleted.
        """
        chosen = [entry for entry in await self.list_kept(entry_ids) if entry.id in entry_ids]
        deletion = jobthread.begin(partial(self._delete, self._give_up(chosen, ASKED)))
        await asyncio.wait([deletion], timeout=DELETE_SECONDS_MAX)
        if deletion.done() and (failure := deletion.result()):
            raise RuntimeFailedError(failure)
