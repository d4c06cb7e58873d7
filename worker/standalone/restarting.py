"""Decides whether and when a stand-alone container is started again. Pure.

Source: moby restartmanager/restartmanager.go (facts, not code): 100 ms, doubled up to a minute, and
from the beginning after a run of 10 s.
"""

from __future__ import annotations

from proto.objects import HostSettings
from proto.system.backoff import grow_pause
from worker.standalone.record import Record

DELAY_SECONDS_MIN = 0.1
DELAY_SECONDS_MAX = 60.0
STEADY_SECONDS = 10.0


def is_restarted(record: Record) -> bool:
    """Tell whether a container that has just ended is started again."""
    host = record.spec.host
    return record.is_wanted and _wants_another(host, record.exit_code, record.restarts)


def is_started_at_boot(record: Record) -> bool:
    """Tell whether a container that does not run is started when the daemon starts.

    `always` means just that: it is started although its user has stopped it.
    """
    host = record.spec.host
    if host.restart == "always":
        return record.started_at > 0
    return record.is_wanted and _wants_another(host, record.exit_code, record.restarts)


def _wants_another(host: HostSettings, exit_code: int, restarts: int) -> bool:
    match host.restart:
        case "no":
            return False
        case "always" | "unless-stopped":
            return True
        case "on-failure":
            has_more = not host.restarts_max or restarts < host.restarts_max
            return exit_code != 0 and has_more


def next_delay(former: float, ran_seconds: float) -> float:
    """Return how many seconds to wait before the next start.

    Args:
        former: the result before the run that has ended; 0 for a start by a user.
        ran_seconds: how long the container has run.
    """
    if ran_seconds >= STEADY_SECONDS:
        return DELAY_SECONDS_MIN
    return grow_pause(former, DELAY_SECONDS_MIN, DELAY_SECONDS_MAX)
