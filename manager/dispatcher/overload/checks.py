"""What `swarm doctor` says about a lengthened heartbeat period. Pure."""

from __future__ import annotations

from manager.dispatcher.liveness.heartbeats import HeartbeatSettings
from proto.monitoring.checks import Check
from proto.objects import ClusterSpec


def check_heartbeat(spec: ClusterSpec, heartbeat_seconds: float) -> list[Check]:
    """Warn if the leader asks for a longer period than the configured one."""
    configured = HeartbeatSettings.of(spec).period_seconds
    if heartbeat_seconds <= configured:
        return []
    what = (
        f"A manager is overloaded, so the heartbeat period is {heartbeat_seconds:g} s instead of "
        f"{configured:g} s, and failed nodes are detected later."
    )
    remedy = "This ends with the overload. If it lasts, give the managers more CPU time."
    return [Check("node", "warning", what, remedy)]
