"""Reboots this node when the leader's mark names its present boot."""

from __future__ import annotations

import asyncio

import structlog
from msgspec.structs import replace

from node.host.machine import Machine
from proto.errors import SwarmError, reason_of
from proto.objects.reboots import Boot, RebootStep, RebootTurn

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class Rebooter:
    """Follows each request once, and reports why it could not."""

    def __init__(self, machine: Machine) -> None:
        """Begin without a request."""
        self._machine = machine
        self._request: asyncio.Task[None] | None = None
        self._error = ""

    def describe(self) -> Boot | None:
        """Return what the node reports."""
        boot = self._machine.read_boot()
        return boot and replace(boot, error=self._error)

    def follow(self, mark: RebootTurn | None) -> None:
        """Take the mark that the node has now."""
        if mark is None or mark.step is not RebootStep.REBOOT:
            self._request, self._error = None, ""
        elif self._request is None and (boot := self.describe()) and boot.id == mark.boot_id:
            self._request = asyncio.create_task(self._reboot())

    async def _reboot(self) -> None:
        log.info("reboot_requested")
        try:
            await self._machine.request_reboot()
        except (SwarmError, OSError) as error:
            self._error = f"it could not reboot: {reason_of(error)}"
            log.warning("reboot_not_begun", error=reason_of(error))
