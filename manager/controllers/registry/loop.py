"""The leader's loop for the registry. Each round decides from the replicated state alone."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from typing import TYPE_CHECKING

import structlog

from manager.control.registry import deliveries, retention
from manager.controllers.registry.updates import update_service
from manager.controllers.registry.webhooks import call_webhook
from manager.store import Store, Transaction
from proto.aliases import module_getattr
from proto.clock import Clock
from proto.errors import SwarmError
from proto.objects import Delivery
from proto.system.pacing import rest_after
from proto.system.waiting import until_first

if TYPE_CHECKING:
    from manager.controllers.context import Context, Services
    from manager.controllers.host import Manager

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

ROUND_SECONDS = 2.0
RETENTION_ROUNDS = 5
"""Retention rules are applied in every so many rounds."""
REMOVALS_MAX = 500
"""How many tags one transaction removes."""
CALLS_MAX = 16
"""How many deliveries are in progress at once."""


async def keep_registry(context: Context) -> None:
    """Apply retention and make deliveries, until cancelled."""
    manager, services, clock = context
    await until_first(_clean_up(manager.store, clock), _Deliverer(services, manager, clock).run())


async def _clean_up(store: Store, clock: Clock) -> None:
    rounds = 0
    while True:
        await asyncio.sleep(ROUND_SECONDS)
        rounds += 1
        try:
            await _expire(store, clock.wall())
            if rounds % RETENTION_ROUNDS == 0:
                await _apply_retention(store, clock.wall())
        except SwarmError as error:
            log.warning("registry_round_failed", error=error.message)


async def _expire(store: Store, now: float) -> None:
    def forget(tx: Transaction, row_id: str) -> None:
        if (row := tx.deliveries.get(row_id)) is not None and not row.due_at:
            tx.delete(Delivery, row_id)

    view = store.view()
    for due, apply in (
        (retention.due_manifests(view, now), retention.expire_manifest),
        (retention.due_uploads(view, now), retention.expire_upload),
        (deliveries.forgotten(view, now), forget),
    ):
        if due:
            await store.batch(due, apply)


async def _apply_retention(store: Store, now: float) -> None:
    view = store.view()
    for row in view.repositories:
        if not row.retention and row.untagged_seconds is None:
            continue
        if retention.expired_tags(view, row, now) or retention.expired_manifests(view, row, now):
            await store.update(
                partial(retention.apply_retention, name=row.id, count_max=REMOVALS_MAX)
            )
            log.info("retention_applied", repository=row.id)
        await rest_after(view.image_tags.count("repository", row.id))


class _Deliverer:
    """Makes the attempts that are due. A change of the leader may repeat one, but loses none."""

    def __init__(self, parts: Services, manager: Manager, clock: Clock) -> None:
        self._parts = parts
        self._manager = manager
        self._clock = clock
        self._running: dict[str, asyncio.Task[None]] = {}

    async def run(self) -> None:
        store = self._manager.store
        async with store.watch(Delivery) as watch, asyncio.TaskGroup() as group:
            while True:
                view = store.view()
                for row in deliveries.due_deliveries(view, self._clock.wall()):
                    target = row.webhook_id or row.service_id
                    if target not in self._running and len(self._running) < CALLS_MAX:
                        self._running[target] = group.create_task(self._attempt(target, row))
                await rest_after(len(view.deliveries))
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(ROUND_SECONDS / 4 if len(view.deliveries) else None):
                        if await anext(watch, None) is None:
                            return

    async def _attempt(self, target: str, row: Delivery) -> None:
        store, error = self._manager.store, ""
        try:
            if row.webhook_id:
                await call_webhook(store.view(), row)
            else:
                await update_service(self._parts, self._manager, row)
        except SwarmError as failure:
            error = failure.message
            log.info("delivery_failed", repository=row.repository, target=target, error=error)
        try:
            await store.update(lambda tx: deliveries.record_attempt(tx, row, error))
        except SwarmError as failure:
            log.info("delivery_not_recorded", target=target, error=failure.message)
        finally:
            del self._running[target]


if not TYPE_CHECKING:  # Otherwise mypy would accept any name from this module.
    __getattr__ = module_getattr(__name__)
