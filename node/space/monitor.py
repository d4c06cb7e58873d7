"""Watches the disk of the state directory, and tells the cluster when its state changes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import msgspec
import structlog

from manager.controllers.supervisor import Supervisor
from node.settings.config import DaemonConfig
from node.space import judgement
from node.space.cleaner import DiskCleaner, sample_disk
from node.space.judgement import DiskSample, judge_disk
from proto.clock import Clock
from proto.errors import SwarmError, reason_of
from proto.monitoring.diskusage import OUTSIDE, DiskItem, DiskUsage
from proto.monitoring.metrics import Family, by_label, single
from proto.objects import DiskState, DiskStatus
from proto.system.paths import path_exists
from worker.diskspace import DiskNote, reserve_bytes

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOOK_SECONDS = 10.0
MAKE_ROOM_SECONDS_MAX = 10.0
"""How long a build waits for the clean-up."""
MEASURE_REST_FACTOR = 100
"""Within one state, the disk is measured again only after this many times as long as that took."""


class DiskMonitor:
    """The state of this node's disk.

    Attributes:
        reported: the status for the node's description; it changes rarely.
    """

    def __init__(
        self,
        config: DaemonConfig,
        clock: Clock,
        describe_now: Callable[[], Awaitable[None]],
        cleaner: DiskCleaner,
    ) -> None:
        """Watch nothing yet; `describe_now` sends the node's description to the managers."""
        self.reported: DiskStatus | None = None
        self._config = config
        self._clock = clock
        self._describe_now = describe_now
        self._cleaner = cleaner
        self._trend: judgement.Trend = ()
        self._reported_at = 0.0
        self._usage: DiskUsage | None = None
        self._measure_after = 0.0
        self._looking = asyncio.Lock()
        self._supervisor = Supervisor()

    def start(self) -> None:
        """Begin to watch, and to clean up."""
        self._write_note(None)
        self._supervisor.start("disk", self._watch)
        self._supervisor.start("disk cleaner", self._clean)

    def keep_logs(self, run: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Also run the loop that keeps the logs of removed tasks within their limits."""
        self._supervisor.start("kept logs", run)

    async def close(self) -> None:
        """Stop."""
        await self._supervisor.stop()

    def set_log_rotation(self, *, is_on: bool) -> None:
        """Remember the cluster's default, also for containers that start before a session."""
        file = self._config.log_rotation_file
        if not self._supervisor.is_running("disk") or path_exists(file) == is_on:
            return
        try:
            if is_on:
                file.touch()
            else:
                file.unlink()
        except OSError as error:  # The next session tries again.
            log.warning("log_rotation_not_set", error=reason_of(error))

    async def _watch(self) -> None:
        sent = None
        while True:
            await self.look()
            if self.reported != sent:
                sent = self.reported
                try:
                    await self._describe_now()
                except SwarmError as error:  # The next session begins with the description.
                    log.debug("disk_status_not_sent", error=error.message)
            await asyncio.sleep(LOOK_SECONDS)

    async def _clean(self) -> None:
        while True:
            await asyncio.sleep(LOOK_SECONDS)
            await self._cleaner.remove_images()
            await self._cleaner.trim_build_cache()

    async def make_room(self) -> None:
        """Before a build on a nearly full disk: remove unused images, and measure for its error."""
        if self.judge() is not None:
            with contextlib.suppress(TimeoutError):  # The loops go on with both.
                async with asyncio.timeout(MAKE_ROOM_SECONDS_MAX):
                    await self._cleaner.remove_images()
                    await self.look()

    async def look(self) -> None:
        """Take a sample, and bring `reported` up to date."""
        async with self._looking:
            now, disk = self._clock.monotonic(), sample_disk(self._config.state_dir)
            self._trend = judgement.extend_trend(self._trend, disk.free_bytes, now)
            former = None if self.reported is None else self.reported.state
            status = judge_disk(disk, judgement.estimate_growth(self._trend), former)
            is_news = judgement.is_worth_reporting(self.reported, status, now - self._reported_at)
            if status is not None and (is_news or self._is_usage_outdated(disk, now)):
                await self._update_usage()
            if not is_news:
                return
            self.reported, self._reported_at = status and self._add_largest(status), now
            if self.reported is None:
                self._write_note(None)
                log.info("disk_recovered", free_bytes=disk.free_bytes)
            else:
                reason = judgement.describe_status(self.reported, str(self._config.state_dir))
                log.warning("disk_space_ran_short", state=self.reported.state.value, reason=reason)

    def _is_usage_outdated(self, disk: DiskSample, now: float) -> bool:
        change = disk.total_bytes if self._usage is None else disk.free_bytes - self._usage.free
        is_changed = abs(change) >= judgement.REFRESH_SHARE * disk.total_bytes
        return is_changed and now >= self._measure_after

    async def _update_usage(self) -> None:
        began = self._clock.monotonic()
        try:
            self._write_note(await self.measure())
        except OSError as error:
            log.warning("disk_usage_not_measured", error=reason_of(error))
        now = self._clock.monotonic()
        self._measure_after = now + MEASURE_REST_FACTOR * (now - began)

    def _write_note(self, usage: DiskUsage | None) -> None:
        """Keep a measurement, and tell it to the code that raises errors about space."""
        self._usage, file = usage, self._config.disk_note_file
        try:
            if usage is None:
                file.unlink(missing_ok=True)
                return
            kinds = [DiskItem(*pair) for pair in (*usage.kinds.items(), (OUTSIDE, usage.outside))]
            first = max(kinds, key=lambda kind: kind.size).name
            device = self._config.state_dir.stat().st_dev
            note = DiskNote(device, first, judgement.name_largest(kinds))
            file.write_bytes(msgspec.json.encode(note))
        except OSError as error:
            log.warning("disk_note_not_written", error=reason_of(error))

    def _add_largest(self, status: DiskStatus) -> DiskStatus:
        items = () if self._usage is None else self._usage.largest
        return msgspec.structs.replace(status, largest=judgement.name_largest(items))

    async def measure(self) -> DiskUsage:
        """Measure what takes the space."""
        from node.space.usage import measure_usage  # noqa: PLC0415 -- only when it is asked for

        usage = await asyncio.to_thread(measure_usage, self._config)
        status = self.judge()
        return msgspec.structs.replace(usage, state="" if status is None else status.state.value)

    def judge(self) -> DiskStatus | None:
        """Return the status at this moment, with the largest items that were last measured."""
        if not self._supervisor.is_running("disk"):
            return None
        growth = judgement.estimate_growth(self._trend)
        status = judge_disk(sample_disk(self._config.state_dir), growth)
        return status and self._add_largest(status)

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
