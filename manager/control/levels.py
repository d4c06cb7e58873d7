"""Raises the cluster's feature level when its managers have been upgraded. Works on the leader."""

from __future__ import annotations

from collections.abc import Callable

import structlog

from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import DONE, Result
from manager.store import Store, Transaction
from manager.store.levels import list_old_managers
from proto.ids import NodeID
from proto.levels import FEATURE_LEVEL

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# A node that opens a session may change nothing in the store, so there is no event to wait for.
LOOK_SECONDS = 1.0


async def raise_level(store: Store, has_session: Callable[[NodeID], bool]) -> None:
    """Convert the state once all managers have this version, and return."""

    def change(tx: Transaction) -> bool:
        if tx.feature_level == FEATURE_LEVEL or list_old_managers(tx.nodes, has_session):
            return False
        from manager.store.migrations.table import convert_state  # noqa: PLC0415 -- only once

        convert_state(tx, FEATURE_LEVEL)
        return True

    async def reconcile() -> Result:
        if await store.update_without_barrier(change):
            log.info("feature_level_raised", feature_level=store.view().feature_level)
        return LOOK_SECONDS if store.view().feature_level < FEATURE_LEVEL else DONE

    if store.view().feature_level < FEATURE_LEVEL:
        loop = Reconciler(reconcile, Retry("feature_level_not_raised", LOOK_SECONDS))
        await loop.run(delay_seconds=LOOK_SECONDS)
