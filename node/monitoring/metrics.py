"""Gathers the figures that a monitoring system asks this node for.

`families` says what each means. What may take long for a large cluster or many containers runs in a
thread, so that the daemon answers others meanwhile.
"""

from __future__ import annotations

import asyncio
import resource
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import structlog

from engine.interfaces.backend import NodeInfo
from node.monitoring import families
from pki.credentials import NodeCredentials
from proto.errors import RuntimeFailedError
from proto.ids import ContainerID
from proto.monitoring.metrics import Family
from proto.objects import BackupTarget, PrivateCA
from proto.world import get_world
from worker.network.networking import ContainerNetworks, NetworkFigures
from worker.runtime.api import ResourceUsage
from worker.task.summary import ContainerSummary

if TYPE_CHECKING:
    from manager.store import View
    from node.managers.manager import Manager

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


async def figures_of(
    facts: NodeInfo,
    containers: Sequence[ContainerSummary],
    usage: Callable[[ContainerID], Awaitable[ResourceUsage | None]],
    network: ContainerNetworks,
    *,
    manager: Manager | None,
    certificate: NodeCredentials | None,
) -> list[Family]:
    """Return the figures of a node.

    Args:
        facts: what `docker info` shows of it.
        containers: its containers.
        usage: reads what a container uses.
        network: its networks.
        manager: its manager, if it is one.
        certificate: its certificate, if it is in a cluster.
    """
    dates = (
        None if certificate is None else (certificate.valid_from, certificate.identity.valid_until)
    )
    found = [*families.node(facts, dates), *families.process(_own_usage())]
    found += families.networks(await _network_figures(network))
    running = [one for one in containers if one.is_up]
    found += families.containers([(one, await usage(one.id)) for one in running])
    if manager is not None:
        reachable, voters, has_leader = manager.quorum()
        found += families.log(
            manager.raft, reachable=reachable, voters=voters, has_leader=has_leader
        )
        found += families.latencies(manager.latencies, manager.dispatcher.sending)
        found.append(families.describe_heartbeat(manager.dispatcher.heartbeat_seconds))
        found += await asyncio.to_thread(families.cluster, manager.store.view())
        found += await _certificate_figures(manager.store.view())
        found.append(_build_alert_family(manager))
        found += await _build_backup_families(manager.store.view())
    return found


async def _build_backup_families(view: View) -> list[Family]:
    if not len(view.table(BackupTarget)):
        return []
    from manager.backups.metrics import build_backup_families  # noqa: PLC0415 -- only with a target

    return await asyncio.to_thread(build_backup_families, view, get_world().clock.wall())


def _build_alert_family(manager: Manager) -> Family:
    from manager.alerts.metrics import build_alert_family  # noqa: PLC0415 -- not on workers

    local_alerts = manager.local_alerts.values()
    return build_alert_family(manager.store.view(), local_alerts, get_world().clock.wall())


async def _certificate_figures(view: View) -> list[Family]:
    if not len(view.table(PrivateCA)):
        return []
    from manager.certificates.reports import certificate_families  # noqa: PLC0415 -- only with a proxy

    return await asyncio.to_thread(certificate_families, view, get_world().clock.wall())


async def _network_figures(network: ContainerNetworks) -> NetworkFigures | None:
    try:
        return await network.figures()
    except RuntimeFailedError as error:
        # The other figures are of all the more use now.
        log.warning("networks_not_counted", reason=error.message)
        return None


def _own_usage() -> families.ProcessUsage:
    used = resource.getrusage(resource.RUSAGE_SELF)
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return families.ProcessUsage(
        cpu_seconds=used.ru_utime + used.ru_stime,
        memory_bytes=pages * resource.getpagesize(),
        descriptors=sum(1 for _ in Path("/proc/self/fd").iterdir()),
    )
