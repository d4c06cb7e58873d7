"""Decides whether the new version of a routed service fails too many requests. Pure.

The new version is compared with the service's other versions in the last minute, so an update that
is to fix a failing service is not held to a standard that the service did not meet before.
"""

from __future__ import annotations

from proto.choices import MAX_ERROR_RISE
from proto.objects import Service, UpdateState
from proto.traffic import KEPT_SECONDS, TrafficLog

ERRORS_MIN = 5
"""Fewer failed requests say nothing about a version."""


def error_rise(service: Service, traffic: TrafficLog, *, now: float, wall: float) -> str:
    """Return why the service's update has to fail; "" if it does not.

    Args:
        service: a service with routes.
        traffic: what the proxies have reported.
        now: the monotonic time.
        wall: the time in seconds since the epoch.
    """
    status, version = service.update_status, service.spec_version
    if status is None or status.state is not UpdateState.UPDATING or status.failure:
        return ""
    if service.spec.update is not None and service.spec.update.failure_action == "continue":
        return ""
    # After a resumption only the requests from then on count.
    running_seconds = wall - (status.started_at or 0.0)
    new = traffic.since(service.id, running_seconds, now, lambda by: by.spec_version == version)
    old = traffic.since(
        service.id, KEPT_SECONDS, now, lambda by: by.spec_version not in {0, version}
    )
    allowed = old.error_ratio + MAX_ERROR_RISE.of(service.spec.labels)
    if new.errors < ERRORS_MIN or new.error_ratio <= allowed:
        return ""
    return (
        f"the error rate rose from {old.error_ratio:.0%} to {new.error_ratio:.0%}: the new "
        f"version failed {new.errors} of {new.requests} requests"
    )
