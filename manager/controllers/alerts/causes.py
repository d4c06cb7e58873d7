"""Reads the lines of a failed task or build for a message. They are never stored or logged."""

from __future__ import annotations

import asyncio
from contextlib import aclosing

import structlog

from manager.access.places import collection_of_service
from manager.controllers.context import Services
from manager.store import View
from proto.errors import SwarmError, reason_of
from proto.objects import Alert, GitDeployment
from proto.sessions.logs import LogOptions
from proto.text import lines_of, printable

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LINES_MAX = 10
LINE_CHARACTERS_MAX = 200
_READ_SECONDS_MAX = 3.0


async def read_cause(services: Services, view: View, alert: Alert) -> tuple[str, ...]:
    """Return the last lines of the log that an alert refers to, if any."""
    if (deployment := view.table(GitDeployment).get(alert.deployment_id)) is not None:
        from manager.git.deployments import read_log  # noqa: PLC0415 -- only with git

        lines = lines_of(read_log(deployment) or deployment.error)
    else:
        lines = await _read_task_log(services, view, alert)
    shown = [line.rstrip() for line in lines if line.strip()][-LINES_MAX:]
    return tuple(printable(line, LINE_CHARACTERS_MAX) for line in shown)


async def _read_task_log(services: Services, view: View, alert: Alert) -> list[str]:
    task = view.tasks.get(alert.task_id)
    service = None if task is None else view.services.get(task.service_id)
    if task is None or service is None or collection_of_service(service) != alert.collection:
        return []
    lines: list[str] = []
    try:
        async with (
            asyncio.timeout(_READ_SECONDS_MAX),
            aclosing(services.read_task_logs([task], LogOptions(tail=LINES_MAX))) as records,
        ):
            async for _, record in records:
                lines = [*lines[-LINES_MAX:], record.data.decode(errors="replace")]
    except (SwarmError, OSError) as error:
        log.info("alert_cause_not_read", task=task.id, error=reason_of(error))
        lines.append(f"(The log could not be read: run swarm service logs {task.id}.)")
    return lines
