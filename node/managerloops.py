"""Starts the optional loops of a manager, each when the cluster first uses its feature."""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import Mapping
from typing import TYPE_CHECKING

from proto.objects import (
    CachedImage,
    CacheSettings,
    Delivery,
    Object,
    PrivateCA,
    Repository,
    ScanReport,
    StorageSettings,
    VulnDatabase,
)

if TYPE_CHECKING:
    from manager.store import Store

LOOPS: Mapping[str, tuple[type[Object], ...]] = {
    "node.registry.loop": (Repository, Delivery),
    "node.scanning.loop": (Repository, ScanReport, VulnDatabase),
    "node.blobstore.loop": (StorageSettings, CacheSettings, CachedImage),
    "node.tls.loop": (PrivateCA,),
}
"""The modules with a function `run(parts, manager, clock)`, and the rows that they work on."""


async def until_any(store: Store, *kinds: type[Object]) -> None:
    """Wait until the store has a row of one of some kinds."""
    async with store.watch(*kinds) as watch:
        while not any(len(store.view().table(kind)) for kind in kinds):
            if await anext(watch, None) is None:
                await asyncio.Event().wait()  # The manager stops, and cancels this.


async def run_when_used(store: Store, module: str, *arguments: object) -> None:
    """Run one of `LOOPS` until cancelled."""
    await until_any(store, *LOOPS[module])
    loaded = await asyncio.to_thread(importlib.import_module, module)
    await loaded.run(*arguments)
