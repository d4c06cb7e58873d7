"""Watches the disk of the state directory, and tells the cluster when its state changes."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import structlog

from manager.controllers.supervisor import Supervisor
from node.config import DaemonConfig
from node.space import judgement
from node.space.judgement import DiskSample, judge_disk
from proto.clock import Clock
from proto.diskusage import DiskUsage
from proto.errors import SwarmError, reason_of
from proto.metrics import Family, by_label, single
from proto.objects import DiskState, DiskStatus
from worker.diskspace import reserve_bytes

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOOK_SECONDS = 10.0


def sample_disk(path: Path) -> DiskSample:
    """Read the free space of a path's file system."""
    found = os.statvfs(path)
    return DiskSample(
        found.f_blocks * found.f_frsize,
        found.f_bavail * found.f_frsize,
        found.f_files,
        found.f_ffree,
    )


class DiskMonitor:
    """The state of this node's disk.

    Attributes:
        reported: the status for the node's description; it changes rarely.
    """

    def __init__(
        self, config: DaemonConfig, clock: Clock, describe_now: Callable[[], Awaitable[None]]
    ) -> None:
        """Watch nothing yet; `describe_now` sends the node's description to the managers."""
        self.reported: DiskStatus | None = None
        self._config = config
        self._clock = clock
        self._describe_now = describe_now
        self._trend: judgement.Trend = ()
        self._reported_at = 0.0
        self._looking = asyncio.Lock()
        self._supervisor = Supervisor()

    def start(self) -> None:
        """Begin to watch."""
        self._supervisor.start("disk", self._watch)

    async def close(self) -> None:
        """Stop watching."""
        await self._supervisor.stop()

    async def _watch(self) -> None:
        sent = None
        while True:
            await self.look()
            if self.reported is not None or sent is not None:
                # Repeated, since a cluster stores it only from its feature level on.
                sent = self.reported
                try:
                    await self._describe_now()
                except SwarmError as error:  # The next session begins with the description.
                    log.debug("disk_status_not_sent", error=error.message)
            await asyncio.sleep(LOOK_SECONDS)

    async def look(self) -> None:
        """Take a sample, and bring `reported` up to date."""
        async with self._looking:
            now, disk = self._clock.monotonic(), sample_disk(self._config.state_dir)
            self._trend = judgement.extend_trend(self._trend, disk.free_bytes, now)
            former = None if self.reported is None else self.reported.state
            status = judge_disk(disk, judgement.estimate_growth(self._trend), former)
            if not judgement.is_worth_reporting(self.reported, status, now - self._reported_at):
                return
            if status is None:
                log.info("disk_recovered", free_bytes=disk.free_bytes)
            else:
                status = msgspec.structs.replace(status, largest=await self._name_largest())
                reason = judgement.describe_status(status, str(self._config.state_dir))
                log.warning("disk_space_ran_short", state=status.state.value, reason=reason)
            self.reported, self._reported_at = status, now

    async def _name_largest(self) -> str:
        try:
            return judgement.name_largest((await self.measure()).largest)
        except OSError as error:
            log.warning("disk_usage_not_measured", error=reason_of(error))
            return ""

    async def measure(self) -> DiskUsage:
        """Measure what takes the space."""
        from node.space.usage import measure_usage  # noqa: PLC0415 -- only when it is asked for

        usage = await asyncio.to_thread(measure_usage, self._config)
        status = self.judge()
        return msgspec.structs.replace(usage, state="" if status is None else status.state.value)

    def judge(self) -> DiskStatus | None:
        """Return the status at this moment, with the largest items that were last reported."""
        if not self._supervisor.is_running("disk"):
            return None
        growth = judgement.estimate_growth(self._trend)
        status = judge_disk(sample_disk(self._config.state_dir), growth)
        if status is None or self.reported is None:
            return status
        return msgspec.structs.replace(status, largest=self.reported.largest)

    def warning(self) -> str:
        """Return the warning for `swarm info`; "" if all is well."""
        with contextlib.suppress(FileNotFoundError):  # Whatever uses the directory reports that.
            if (status := self.judge()) is not None:
                return "WARNING: " + judgement.describe_status(status, str(self._config.state_dir))
        return ""

    def families(self) -> list[Family]:
        """Return the metrics of the disk."""
        if not self._supervisor.is_running("disk"):
            return []
        disk, growth = sample_disk(self._config.state_dir), judgement.estimate_growth(self._trend)
        status = judge_disk(disk, growth, None if self.reported is None else self.reported.state)
        gauges = (
            ("total_bytes", "Size of the state directory's disk.", disk.total_bytes),
            ("free_bytes", "Free space on the state directory's disk.", disk.free_bytes),
            (
                "reserve_bytes",
                "Free space below which builds and uploads are rejected.",
                reserve_bytes(disk.total_bytes),
            ),
            ("growth_bytes_per_second", "Steady growth of the used space; else 0.", growth),
        )
        return [
            by_label(
                "swarm_node_disk_state",
                "gauge",
                "Whether the disk will be full within a day, is nearly full, or is full.",
                "state",
                ((s.value, int(status is not None and status.state is s)) for s in DiskState),
            ),
            *(single(f"swarm_node_disk_{name}", "gauge", text, n) for name, text, n in gauges),
        ]
