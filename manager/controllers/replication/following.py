"""The leader's loop for services whose local volumes follow their constraints."""

from __future__ import annotations

from manager.controllers.context import Context
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import IDLE, Result
from manager.replication.following import move_along
from proto.objects import Service, VolumeOperation

_TICK_SECONDS = 5.0
"""What a move waits for, such as a node or another service's task, is not watched."""
_PAUSE_SECONDS = 0.1


async def keep_moving_along(context: Context) -> None:
    """Begin the moves that are due, and take back the updates of those that fail."""
    store = context.manager.store

    async def reconcile() -> Result:
        moving = sorted(service.id for service in store.head().services.find("moving", True))
        if moving:
            await store.batch(moving, move_along)
        return _TICK_SECONDS if moving else IDLE

    retry = Retry("volumes_not_moved", _TICK_SECONDS, level="info")
    loop = Reconciler(reconcile, retry, pause_seconds=_PAUSE_SECONDS)
    await loop.run(store.watch(Service, VolumeOperation))
