"""The rows of the tables of `swarm node stats`. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cli.output.views import Listing, Row
from gotext.units import binary_size, human_size

Object = Mapping[str, Any]

_SHARED = {"ID": "ID", "CPU": "CPU", "Memory": "MEMORY", "DiskIO": "READ / WRITTEN"}
_SHARED |= {"NetIO": "RECEIVED / SENT"}
NODES = Listing(
    headers=_SHARED
    | {"Name": "NODE", "Disk": "DISK", "Error": "ERROR"}
    | {"MemoryPercent": "MEMORY %", "DiskPercent": "DISK %"},
    columns=("Name", "CPU", "Memory", "Disk", "DiskIO", "NetIO", "Error"),
)
SERVICES = Listing(
    headers=_SHARED | {"Name": "SERVICE", "PeakMemory": "PEAK MEMORY"},
    columns=("Name", "CPU", "Memory", "PeakMemory", "DiskIO", "NetIO"),
)


def format_percent(part: float, whole: float = 1.0) -> str:
    """Write a share, with a decimal place only below 10%."""
    percent = 100 * part / whole if whole else 0.0
    return f"{percent:.1f}%" if 0 < percent < 10 else f"{percent:.0f}%"  # noqa: PLR2004 -- one digit


def format_rate(bytes_per_second: float) -> str:
    """Write a rate in decimal units, as `docker stats` writes I/O."""
    return f"{human_size(float(f'{bytes_per_second:.3g}'), 3)}/s"


def _format_rates(usage: Object) -> dict[str, str]:
    return {
        "DiskIO": f"{format_rate(usage['ReadRate'])} / {format_rate(usage['WriteRate'])}",
        "NetIO": f"{format_rate(usage['ReceiveRate'])} / {format_rate(usage['SendRate'])}",
    }


def format_node(stats: Object) -> Row:
    """Return the row of a node. Its CPU is a share of all its cores."""
    row = dict.fromkeys(NODES.headers, "-") | {"ID": stats["ID"], "Name": stats["Name"]}
    row["Error"] = stats["Error"] or stats["Warning"]
    usage, capacity = stats["Usage"], stats["Capacity"]
    if not usage or not capacity:
        return row
    row["CPU"] = format_percent(usage["CPUs"], capacity["CPUs"])
    for name in ("Memory", "Disk"):
        used, total = usage[f"{name}Bytes"], capacity[f"{name}Bytes"]
        percent = row[f"{name}Percent"] = format_percent(used, total)
        row[name] = f"{percent} of {binary_size(total)}"
    return row | _format_rates(usage)


def format_service(usage: Object) -> Row:
    """Return the row of a service. As in `docker stats`, 100% is one core."""
    return {
        "ID": usage["ID"],
        "Name": usage["Name"],
        "CPU": format_percent(usage["CPUs"]),
        "Memory": binary_size(usage["MemoryBytes"]),
        "PeakMemory": binary_size(usage["PeakMemoryBytes"]),
        **_format_rates(usage),
    }
