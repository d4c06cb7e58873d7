"""The leader's loop for the registry. Each round decides from the replicated state alone."""

from __future__ import annotations

import itertools
from functools import partial
from typing import TYPE_CHECKING

import structlog

from manager.control.registry import deliveries, retention
from manager.controllers.registry.updates import update_service
from manager.controllers.registry.webhooks import call_webhook
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import DONE, IDLE, Result
from manager.store import Store, Transaction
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
CALLS_MAX = 32
"""How many deliveries are in progress at once; half for one collection."""
_RETRY_SECONDS_MAX = 30.0


async def keep_registry(context: Context) -> None:
    """Apply retention and make deliveries, until cancelled."""
    store, clock, rounds = context.manager.store, context.clock, itertools.count(1)

    async def clean_up() -> Result:
        await _expire(store, clock.wall())
        if next(rounds) % RETENTION_ROUNDS == 0:
            await _apply_retention(store, clock.wall())
        return ROUND_SECONDS

    cleaner = Reconciler(clean_up, Retry("registry_round_failed", ROUND_SECONDS))
    await until_first(
        cleaner.run(delay_seconds=ROUND_SECONDS),
        _Deliverer(context.services, context.manager, clock).run(),
    )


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
        self._due: dict[str, Delivery] = {}  # By the ID of the webhook or service.
        retry = Retry("delivery_not_recorded", ROUND_SECONDS / 4, _RETRY_SECONDS_MAX, "info")
        self._loop = Reconciler(self._reconcile, retry)
        self._calls = WorkQueue(
            self._attempt,
            retry,
            runs_max=CALLS_MAX,
            find_holder=self._find_collection,
            on_finish=self._loop.wake,
        )

    async def run(self) -> None:
        await until_first(self._loop.run(self._manager.store.watch(Delivery)), self._calls.run())

    def _find_collection(self, target: str) -> str:
        row = self._due.get(target)
        repository = row and self._manager.store.view().repositories.get(row.repository)
        return repository.collection if repository else ""

    async def _reconcile(self) -> Result:
        view = self._manager.store.view()
        due = deliveries.due_deliveries(view, self._clock.wall())
        self._due = {row.webhook_id or row.service_id: row for row in due}
        self._calls.set_keys(dict.fromkeys(self._due))
        await rest_after(len(view.deliveries))
        return ROUND_SECONDS / 4 if any(row.due_at for row in view.deliveries) else IDLE

    async def _attempt(self, target: str) -> Result:
        store, row, error = self._manager.store, self._due.get(target), ""
        if row is None or row != store.view().deliveries.get(row.id):
            return DONE
        try:
            if row.webhook_id:
                await call_webhook(store.view(), row)
            else:
                await update_service(self._parts, self._manager, row)
        except SwarmError as failure:
            error = failure.message
            log.info("delivery_failed", repository=row.repository, target=target, error=error)
        await store.update(lambda tx: deliveries.record_attempt(tx, row, error))
        return DONE
