"""The released ways to run a manager's loops, on top of `manager.controllers`."""

from __future__ import annotations

import asyncio
import importlib
from collections.abc import Mapping

from manager.controllers.context import Context, Services
from manager.controllers.host import Manager
from manager.controllers.runner import run_controller
from manager.controllers.runner import until_any as until_any  # noqa: PLC0414 -- exported
from manager.controllers.table import CACHE, CERTIFICATES, REGISTRY, SCANNING, STORAGE
from manager.store import Store
from proto.clock import Clock
from proto.objects import Object
from proto.system.waiting import until_first

LOOPS: Mapping[str, tuple[type[Object], ...]] = {
    "manager.controllers.registry.loop": REGISTRY.kinds,
    "manager.controllers.scanning.loop": SCANNING.kinds,
    "manager.controllers.storage.loop": STORAGE.kinds + CACHE.kinds,
    "manager.controllers.certificates.loop": CERTIFICATES.kinds,
}


async def run_when_used(store: Store, module: str, *arguments: object) -> None:
    """Run one of `LOOPS` until cancelled."""
    await until_any(store, *LOOPS[module])
    await (await asyncio.to_thread(importlib.import_module, module)).run(*arguments)


async def run_registry(parts: Services, manager: Manager, clock: Clock) -> None:
    """Run the registry's controller."""
    await run_controller(REGISTRY, Context(manager, parts, clock))


async def run_scanning(parts: Services, manager: Manager, clock: Clock) -> None:
    """Run the scanner's controller."""
    await run_controller(SCANNING, Context(manager, parts, clock))


async def run_storage(parts: Services, manager: Manager, clock: Clock) -> None:
    """Run the controllers of the bucket and the pull-through cache."""
    context = Context(manager, parts, clock)
    await until_first(run_controller(STORAGE, context), run_controller(CACHE, context))


async def run_certificates(_parts: Services, manager: Manager, clock: Clock) -> None:
    """Run the certificates' controller."""
    await run_controller(CERTIFICATES, Context(manager, _parts, clock))
