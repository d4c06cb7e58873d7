"""The clocks that shells read. Pure code never imports this module: it takes `now`.

There are two kinds of time, which are never mixed: `wall` is the time of day, for people and other
nodes; `monotonic` is for durations.
On Linux the usual monotonic clock stands still while the machine is suspended. That is right for
waiting for something on the same machine. What was promised to other machines, whose clocks go on
meanwhile, is measured by a `BootClock`.
"""

from __future__ import annotations

import time
from typing import Protocol, override


class Clock(Protocol):
    """The interface to a clock; tests and simulations have one that they move by hand."""

    def wall(self) -> float:
        """Seconds since the epoch, UTC; may jump."""

    def monotonic(self) -> float:
        """Seconds since some point; never goes back."""


class SystemClock:
    """The machine's clocks."""

    def wall(self) -> float:
        """Seconds since the epoch, UTC."""
        return time.time()  # noqa: TID251 -- this is the place that may

    def monotonic(self) -> float:
        """Seconds since boot, roughly."""
        return time.monotonic()  # noqa: TID251 -- this is the place that may


class BootClock(SystemClock):
    """The machine's clocks; the time in which the machine is suspended counts.

    The time in which a virtual machine is paused by its host does not count: none of its clocks
    runs then, and no program in it can notice.
    """

    @override
    def monotonic(self) -> float:
        """Seconds since boot, those in which the machine was suspended included."""
        return time.clock_gettime(time.CLOCK_BOOTTIME)


def counting_suspension(clock: Clock) -> Clock:
    """Return a clock whose durations include the time in which the machine was suspended.

    Only the machine's own clock is replaced: a simulated one knows no suspension.
    """
    return BootClock() if isinstance(clock, SystemClock) else clock
