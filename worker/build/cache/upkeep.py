"""Lists and prunes the cache with the transports' contexts, and keeps it within its limit."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from worker.build.api import CacheRecord, CacheSource
from worker.build.cache.entries import ENTRIES_MAX, oldest_first, victims
from worker.build.cache.store import CacheStore
from worker.build.settings import BuildLimits
from worker.diskspace import reserve_bytes, spare_bytes


class Upkeep:
    """Removes entries of the cache and of other sources.

    Attributes:
        sources: whatever else counts as build cache.
    """

    def __init__(self, store: CacheStore, limits: BuildLimits) -> None:
        """Look after a cache."""
        self.sources: list[CacheSource] = []
        self._store = store
        self._limits = limits

    async def records(self, in_images: Collection[str] = ()) -> list[CacheRecord]:
        """List everything, the least recently used first. `in_images` has diff IDs."""
        await self._store.measure()
        entries = self._store.entries.values()
        records = [
            self._store.record_of(
                entry, shared=any(diff_id in in_images for diff_id in entry.diff_ids)
            )
            for entry in entries
        ]
        records += (record for source in self.sources for record in source.records())
        return oldest_first(records, {entry.id: entry.depth for entry in entries})

    async def prune(
        self, records: Sequence[CacheRecord], wanted: Callable[[CacheRecord], bool], keep_bytes: int
    ) -> list[CacheRecord]:
        """Remove the wanted records; with `keep_bytes`, only until so much is left."""
        excess = sum(record.size_bytes for record in records) - keep_bytes
        chosen = victims(records, excess_bytes=excess if keep_bytes > 0 else None, wanted=wanted)
        removed = await self._remove(chosen)
        await self._store.save()
        return removed

    async def trim(self, needed_bytes: int = 0) -> None:
        """Remove replaced entries, and old ones if the cache is too large or the disk is short."""
        async with self._store.lock("trim"):
            for entry in list(self._store.entries.values()):
                if not entry.key:
                    await self._store.remove(entry.id)
            records = await self.records()
            disk_bytes = self._store.disk_bytes()
            excess = max(
                sum(record.size_bytes for record in records) - self._limits.cache_on(disk_bytes),
                needed_bytes + reserve_bytes(disk_bytes) - spare_bytes(self._store.directory),
            )
            count = len(records) - ENTRIES_MAX
            await self._remove(victims(records, excess_bytes=excess, excess_count=count))

    async def _remove(self, records: Sequence[CacheRecord]) -> list[CacheRecord]:
        owners = {record.id: source for source in self.sources for record in source.records()}
        removed = []
        for record in records:
            if record.id in owners:
                await owners[record.id].remove(record.id)
                removed.append(record)
            elif await self._store.remove(record.id):
                removed.append(record)
        return removed
