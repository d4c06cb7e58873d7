"""Converts the resource usage of a container to JSON, for `docker stats`. Pure."""

from __future__ import annotations

from engine.convert.common import Json
from gotext.timestamps import GO_ZERO_TIME, rfc3339
from worker.runtime.api import ResourceUsage
from worker.task.summary import ContainerSummary


def stats_to_json(
    container: ContainerSummary,
    usage: ResourceUsage | None,
    before: ResourceUsage | None,
    *,
    node_memory_bytes: int,
    now: float,
    earlier: float,
) -> Json:
    """Convert a container's usage.

    Args:
        container: the container.
        usage: what it uses now; None if it does not run.
        before: what it used the last time, for percentages; None if nobody looked.
        node_memory_bytes: the memory of the node, which is the limit of a container without one.
        now: the time of `usage` in seconds since the epoch.
        earlier: that of `before`; 0 without.
    """
    found = usage or ResourceUsage()
    limit = found.memory_limit_bytes or node_memory_bytes
    return {
        "name": f"/{container.name}",
        "id": container.id,
        "os_type": "linux",
        "read": rfc3339(now) if usage is not None else GO_ZERO_TIME,
        "preread": rfc3339(earlier) if earlier else GO_ZERO_TIME,
        "num_procs": 0,
        "pids_stats": {"current": found.processes, "limit": found.processes_max},
        "cpu_stats": _cpu_to_json(usage),
        "precpu_stats": _cpu_to_json(before),
        "memory_stats": {
            "usage": found.memory_bytes,
            "max_usage": found.memory_peak_bytes,
            "stats": dict(found.memory_details),
            "limit": min(limit, node_memory_bytes),
        }
        if usage is not None
        else {},
        "blkio_stats": {
            "io_service_bytes_recursive": [
                {"major": 0, "minor": 0, "op": name, "value": value}
                for name, value in (("read", found.read_bytes), ("write", found.written_bytes))
            ]
        },
        "storage_stats": {},
        "networks": {
            one.name: {
                "rx_bytes": one.received_bytes,
                "rx_packets": one.received_packets,
                "rx_errors": one.receive_errors,
                "rx_dropped": one.receive_drops,
                "tx_bytes": one.sent_bytes,
                "tx_packets": one.sent_packets,
                "tx_errors": one.send_errors,
                "tx_dropped": one.send_drops,
            }
            for one in found.interfaces
        },
    }


def _cpu_to_json(usage: ResourceUsage | None) -> Json:
    found = usage or ResourceUsage()
    members: Json = {
        "cpu_usage": {
            "total_usage": found.cpu_ns,
            "usage_in_usermode": found.cpu_user_ns,
            "usage_in_kernelmode": found.cpu_system_ns,
        },
        "throttling_data": {
            "periods": found.periods,
            "throttled_periods": found.throttled_periods,
            "throttled_time": found.throttled_ns,
        },
    }
    if usage is not None:
        members |= {"system_cpu_usage": usage.node_cpu_ns, "online_cpus": usage.cpus}
    return members
