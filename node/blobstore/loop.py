"""Runs the leader's work for the bucket and the pull-through cache, for as long as it leads."""

from __future__ import annotations

from typing import TYPE_CHECKING

from node.managerloops import until_any
from proto.clock import Clock
from proto.objects import CachedImage, CacheSettings, StorageSettings
from proto.waiting import until_first

if TYPE_CHECKING:
    from node.manager import Manager
    from node.parts import Parts

# ruff: noqa: PLC0415 -- A cluster that uses one of the two does not load the other.


async def run(parts: Parts, manager: Manager, clock: Clock) -> None:
    """Work in each term in which this manager is the leader, until cancelled."""
    store, images = manager.store, parts.cluster_images()

    async def keep_bucket() -> None:
        await until_any(store, StorageSettings)
        from node.blobstore.keeper import BucketKeeper

        await BucketKeeper(manager, images.copies).run()

    async def keep_cache() -> None:
        await until_any(store, CacheSettings, CachedImage)
        from node.blobstore.cachekeeper import CacheKeeper

        await CacheKeeper(manager, images.cache, images.copies, clock).run()

    while True:
        term = store.term
        await until_first(
            store.role_changed(term), *((keep_bucket(), keep_cache()) if term else ())
        )
