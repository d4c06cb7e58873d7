"""Runs the checks of `swarm doctor` now and then, for the failures that no node reports."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

import structlog

from manager.alerts.rules.hosts import FAULT_RULE, select_faults
from manager.alerts.situation import Checkup
from manager.controllers.context import Context
from manager.store import View
from proto.errors import SwarmError
from proto.objects import Alert, AlertChannel

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_ROUTINE_SECONDS = 300.0
_SUSPECT_SECONDS = 30.0
"""The pause while there is a fault, or after a route has begun to fail."""
_NODES_PER_PAUSE = 20
"""A larger cluster has longer pauses, since all nodes of a network probe each other."""


class Checkups:
    """Starts checkups. They cost memory, so routine ones need several nodes and a channel.

    Attributes:
        last: the result of the last one.
    """

    def __init__(self, context: Context, group: asyncio.TaskGroup, view: View) -> None:
        """Run them in `group`."""
        self._context = context
        self._group = group
        self.last: Checkup | None = None
        self._ended_at = context.clock.monotonic() - _SUSPECT_SECONDS
        self._running: asyncio.Task[None] | None = None
        self._checked_routes: set[str] = set()
        self._has_fault = any(r.rule == FAULT_RULE and not r.resolved_at for r in view.table(Alert))

    def start_due(self, view: View, failing_routes: Collection[str]) -> None:
        """Start a checkup if one is due."""
        self._checked_routes.intersection_update(failing_routes)
        is_suspect = self._has_fault or len(failing_routes) > len(self._checked_routes)
        has_routine = len(view.nodes) > 1 and len(view.table(AlertChannel))
        if self._running is not None or not (is_suspect or has_routine):
            return
        pause = _SUSPECT_SECONDS if is_suspect else _ROUTINE_SECONDS
        pause *= max(1.0, len(view.nodes) / _NODES_PER_PAUSE)
        if self._context.clock.monotonic() >= self._ended_at + pause:
            self._checked_routes = set(failing_routes)
            self._running = self._group.create_task(self._check(view))

    async def _check(self, before: View) -> None:
        manager, clock = self._context.manager, self._context.clock
        try:
            checks = await manager.check_cluster()
        except SwarmError as error:
            log.info("checkup_failed", error=error.message)
        else:
            faults = select_faults(checks, (*before.nodes, *manager.store.view().nodes))
            self.last, self._has_fault = Checkup(faults, clock.wall()), bool(faults)
        self._running, self._ended_at = None, clock.monotonic()
