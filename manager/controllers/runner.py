"""Starts, supervises and stops the controllers of a manager."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial

from manager.controllers.context import Context, Controller
from manager.controllers.supervisor import Supervisor
from manager.store import Store, View
from proto.objects import Object
from proto.system.waiting import until_first

RECHECK_SECONDS = 0.5


def start_controllers(
    controllers: Iterable[Controller], context: Context, supervisor: Supervisor
) -> None:
    """Run controllers until the supervisor stops. One that fails is started again."""
    for controller in controllers:
        supervisor.start(controller.name, partial(run_controller, controller, context))


async def run_controller(controller: Controller, context: Context) -> None:
    """Wait until a controller is needed, and then run it until cancelled."""
    store = context.manager.store
    if not (controller.has_local_work and controller.has_local_work(context)):
        await until_any(store, *controller.kinds, is_needed=controller.is_needed)
    if not controller.is_leader_only:
        await (await asyncio.to_thread(controller.load))(context)
        return
    while True:
        term = await store.role_changed(0)
        loop = await asyncio.to_thread(controller.load)
        await until_first(store.role_changed(term), loop(context))
        # A loop ends by itself when the store is closed.
        await store.role_changed(term)


async def until_any(
    store: Store, *kinds: type[Object], is_needed: Callable[[View], bool] | None = None
) -> None:
    """Wait until the store has a row of one of some kinds, or one that `is_needed` looks for."""
    # Such rows exist without the feature, and may change hundreds of times in a second.
    pause_seconds = RECHECK_SECONDS if is_needed else 0.0
    is_needed = is_needed or (lambda view: any(len(view.table(kind)) for kind in kinds))
    async with store.watch(*kinds) as watch:
        while not is_needed(store.view()):
            if await anext(watch, None) is None:
                await asyncio.Event().wait()  # The manager stops, and cancels this.
            if pause_seconds:
                await asyncio.sleep(pause_seconds)
                watch.drain()
