"""Tells an outside monitor that the cluster has a leader and a quorum."""

from __future__ import annotations

import asyncio
from functools import partial

import msgspec
import structlog

from manager.alerts.channels import get_settings
from manager.controllers.webhook import call_url
from manager.store import Store, Transaction
from manager.store.backups import awaits_takeover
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
    while True:
        try:
            is_sent = await _send_heartbeat(store)
        except SwarmError as error:
            log.info("heartbeat_withheld", error=error.message)
            is_sent = False
        await asyncio.sleep(HEARTBEAT_SECONDS if is_sent else RETRY_SECONDS)


async def _send_heartbeat(store: Store) -> bool:
    view = await store.newest()
    if awaits_takeover(view):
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
