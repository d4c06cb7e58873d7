"""What tasks use is measured while the managers want to know it."""

import asyncio
from contextlib import suppress

from proto.errors import UnavailableError
from proto.ids import TaskID, container_id_of
from proto.monitoring.usage import TaskUsage
from proto.objects import NANOSECONDS
from worker.execution import metering
from worker.execution.metering import UsageMeter
from worker.runtime.api import ResourceUsage


class Ticking:
    """A clock that goes on by two seconds whenever it is read."""

    now = 0.0

    def wall(self) -> float:
        """Read the time of day."""
        return 0.0

    def monotonic(self) -> float:
        """Read the time."""
        self.now += 2.0
        return self.now


async def test_usage_is_the_mean_since_the_last_measurement(monkeypatch):
    """A task says nothing at its first one; a manager that is away costs one report."""
    monkeypatch.setattr(metering, "MEASURED_SECONDS", 0.0)
    one, gone = TaskID("one"), TaskID("gone")
    cpu_ns, reports = iter(range(0, 10**12, 3 * NANOSECONDS)), []

    async def measure(container_id):
        if container_id != container_id_of(one):
            return None
        return ResourceUsage(cpu_ns=next(cpu_ns), memory_bytes=7)

    async def report(usages):
        reports.append(list(usages))
        if len(reports) == 1:
            raise UnavailableError("no manager is reached")

    meter = UsageMeter(measure, lambda: [one, gone], report, Ticking())
    running = asyncio.create_task(meter.run())
    await asyncio.sleep(0)
    assert reports == []
    meter.want(True)
    for _ in range(100):
        await asyncio.sleep(0)
    meter.want(False)
    for _ in range(10):
        await asyncio.sleep(0)
    count = len(reports)
    for _ in range(10):
        await asyncio.sleep(0)
    running.cancel()
    with suppress(asyncio.CancelledError):
        await running

    assert reports[0] == [TaskUsage(one, nano_cpus=3 * NANOSECONDS // 2, memory_bytes=7)]
    assert 2 <= count == len(reports)
