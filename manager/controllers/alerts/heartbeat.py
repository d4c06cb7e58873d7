"""Tells an outside monitor that the cluster has a leader and a quorum."""

from __future__ import annotations

from functools import partial

import msgspec
import structlog

from manager.alerts.channels import get_settings
from manager.controllers.webhook import call_url
from manager.reconciler.loop import Reconciler, Retry
from manager.reconciler.schedule import RETRY, Result
from manager.store import Store, Transaction
from manager.store.backup_sets import is_trial
from proto.errors import SwarmError

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

HEARTBEAT_SECONDS = 60.0
RETRY_SECONDS = 10.0


def _record_error(tx: Transaction, url: str, error: str) -> None:
    settings = get_settings(tx)
    if settings.heartbeat_url == url:
        tx.update(msgspec.structs.replace(settings, heartbeat_error=error))


async def send_heartbeats(store: Store) -> None:
    """Get the heartbeat's URL regularly, until cancelled."""

    async def reconcile() -> Result:
        return HEARTBEAT_SECONDS if await _send_heartbeat(store) else RETRY

    await Reconciler(reconcile, Retry("heartbeat_withheld", RETRY_SECONDS, level="info")).run()


async def _send_heartbeat(store: Store) -> bool:
    view = await store.newest()
    if is_trial(view):
        return False
    url, error = get_settings(view).heartbeat_url, ""
    if url:
        try:
            await call_url(url)
        except SwarmError as failure:
            error = failure.message
            log.warning("heartbeat_not_sent", error=error)
        await store.update(partial(_record_error, url=url, error=error))
    return not error
