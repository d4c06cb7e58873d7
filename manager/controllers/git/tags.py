"""The leader's loop for services that poll their image's tag in an outside registry."""

from __future__ import annotations

import asyncio

import structlog

from manager.access.places import collection_of_service
from manager.controllers.context import Context
from manager.controllers.registry.updates import update_image
from manager.git import tags
from manager.reconciler.loop import Reconciler, Retry, WorkQueue
from manager.reconciler.schedule import IDLE, Result
from manager.store import Store, Transaction
from proto.errors import SwarmError, reason_of
from proto.images.references import parse_reference
from proto.objects import BackupKeys, Cluster, PolledTag, Service, ownership_of
from proto.system.waiting import until_first
from worker.images.transfer import sources

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

POLLS_MAX = 16
"""How many tags are polled at once; half for one collection."""
CONNECT_SECONDS_MAX = 10.0
POLL_SECONDS_MAX = 60.0
ROUND_SECONDS_MIN = 0.5
"""Services change often during rollouts; the loop looks at them no more often than this."""


async def keep_polling(context: Context) -> None:
    """Poll tags and update their services, until cancelled."""
    store, intervals = context.manager.store, dict[str, float]()

    async def poll(service_id: str) -> Result:
        due_at = context.clock.monotonic() + intervals.get(service_id, IDLE)
        await _poll(context, service_id)
        return due_at - context.clock.monotonic()

    async def reconcile() -> Result:
        nonlocal intervals
        intervals = tags.list_intervals(store.view())
        polls.set_keys(intervals)
        if tags.list_obsolete(store.view()):
            await _forget_obsolete(store)
        return IDLE

    def find_collection(service_id: str) -> str:
        service = store.view().services.get(service_id)
        return "" if service is None else collection_of_service(service)

    retry = Retry("work_not_recorded", tags.POLL_SECONDS_MIN, POLL_SECONDS_MAX, "info")
    polls = WorkQueue(poll, retry, runs_max=POLLS_MAX, find_holder=find_collection)
    loop = Reconciler(reconcile, retry, pause_seconds=ROUND_SECONDS_MIN)
    await until_first(loop.run(store.watch(Service, BackupKeys, Cluster)), polls.run())


async def _forget_obsolete(store: Store) -> None:
    def delete(tx: Transaction) -> None:
        tx.allow_parts()
        for row_id in tags.list_obsolete(tx):
            tx.delete(PolledTag, row_id)

    await store.update(delete)


async def _poll(context: Context, service_id: str) -> None:
    store, digest, reason = context.manager.store, "", ""
    service = store.view().services.get(service_id)
    if service is None or not (image := tags.find_polled_tag(service)):
        return
    try:
        digest = await _resolve(service, image)
        view = store.view()
        service = view.services.get(service_id)
        if service is not None and tags.is_update_due(view, service, image, digest):
            await update_image(context.services, context.manager, service, f"{image}@{digest}")
            log.info("service_updated_on_poll", service=service.spec.name, digest=digest)
    except TimeoutError:
        reason = f"the registry did not respond within {POLL_SECONDS_MAX:.0f} s"
    except (SwarmError, OSError) as error:
        reason = reason_of(error)
    await store.update(lambda tx: tags.record_poll(tx, service_id, image, digest, reason))


async def _resolve(service: Service, image: str) -> str:
    """Ask with HEAD, with the service's credentials, and only where its own pulls may go."""
    async with (
        asyncio.timeout(POLL_SECONDS_MAX),
        sources.open_repository(
            parse_reference(image),
            service.registry_auth,
            sources.quick_limits(CONNECT_SECONDS_MAX),
            has_host_access=ownership_of(service.spec.task).has_host_access,
        ) as repository,
    ):
        return (await repository.resolve())[0]
