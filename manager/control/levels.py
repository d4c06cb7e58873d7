"""Raises the cluster's feature level when its nodes have been upgraded. Works on the leader."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import structlog

from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import DONE, Result
from manager.store import Store, Transaction
from manager.store.levels import holding_back
from proto.ids import NodeID
from proto.levels import FEATURE_LEVEL, TRASH_LEVEL, VOLUMES_LEVEL

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# A node that opens a session may change nothing in the store, so there is no event to wait for.
LOOK_SECONDS = 1.0


async def raise_level(store: Store, has_session: Callable[[NodeID], bool]) -> None:
    """Raise the level one by one, and return when it is the highest that this version knows."""

    def change(tx: Transaction) -> bool:
        level = tx.feature_level + 1
        if level > FEATURE_LEVEL or holding_back(tx.nodes, level, has_session):
            return False
        before = tx.to_view()
        tx.update(msgspec.structs.replace(tx.require_cluster(), feature_level=level))
        if level == VOLUMES_LEVEL:
            from manager.store.volumes.upgrade import convert_homes  # noqa: PLC0415 -- only once

            convert_homes(tx, before)
        if level == TRASH_LEVEL:
            from manager.store.purgeright import grant_purge  # noqa: PLC0415 -- only once

            grant_purge(tx)
        return True

    async def reconcile() -> Result:
        if await store.update_without_barrier(change):
            log.info("feature_level_raised", feature_level=store.view().feature_level)
        return LOOK_SECONDS if store.view().feature_level < FEATURE_LEVEL else DONE

    if store.view().feature_level < FEATURE_LEVEL:
        loop = Reconciler(reconcile, Retry("feature_level_not_raised", LOOK_SECONDS))
        await loop.run(delay_seconds=LOOK_SECONDS)
