"""The leader's loops for the bucket and the pull-through cache."""

from __future__ import annotations

from manager.controllers.context import Context

# ruff: noqa: PLC0415 -- A cluster that uses one of the two does not load the other.


async def keep_bucket(context: Context) -> None:
    """Move and collect the bucket's blobs, until cancelled."""
    from manager.controllers.storage.keeper import BucketKeeper

    await BucketKeeper(context.manager, context.services.cluster_images().copies).run()


async def keep_cache(context: Context) -> None:
    """Keep the pull-through cache within its limits, until cancelled."""
    from manager.controllers.storage.cachekeeper import CacheKeeper

    images = context.services.cluster_images()
    await CacheKeeper(context.manager, images.cache, images.copies, context.clock).run()
