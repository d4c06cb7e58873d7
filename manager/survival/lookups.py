"""Looks the hosts of routes up in DNS, and checks with that whether they survive."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterable

import structlog

from manager.store import View
from manager.survival.fates import Forecaster
from manager.survival.names import Lookup, list_hosts
from manager.survival.reports import check_routes, list_routed
from proto.errors import reason_of
from proto.monitoring.checks import Check
from proto.objects import Service
from proto.system.pacing import Breaks

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOOKUPS_SECONDS_MAX = 3.0
_AT_ONCE_MAX = 2
"""A lookup occupies a thread, also after the timeout."""


async def look_up_hosts(services: Iterable[Service]) -> dict[str, Lookup]:
    """Return what is known in time of the hosts of some services."""
    hosts = (host for host in list_hosts(services) if not host.startswith("*."))
    loop, found = asyncio.get_running_loop(), dict[str, Lookup]()

    async def look_up() -> None:
        for host in hosts:
            try:
                rows = await loop.getaddrinfo(
                    host, 0, type=socket.SOCK_STREAM, flags=socket.AI_CANONNAME
                )
            except OSError as error:
                log.debug("host_not_resolved", host=host, reason=reason_of(error))
            else:
                addresses = frozenset(str(row[4][0]) for row in rows)
                found[host] = Lookup((rows[0][3] or host).lower(), addresses)

    try:
        async with asyncio.timeout(LOOKUPS_SECONDS_MAX):
            await asyncio.gather(*(look_up() for _ in range(_AT_ONCE_MAX)))
    except TimeoutError:
        log.info("hosts_not_resolved", resolved=len(found))
    return found


async def check_survival(view: View, now: float) -> list[Check]:
    """Return the checks of `swarm doctor`."""
    services = list_routed(view)
    lookups = await look_up_hosts(services)

    def check() -> list[Check]:
        forecaster = Forecaster(view, services, now, lookups=lookups, checkpoint=Breaks())
        return check_routes(forecaster.judge_each_node())

    return await asyncio.to_thread(check) if services else []
