"""Writes the rows of `swarm ps` from the Engine's JSON. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from cli.formats.service import ID_WIDTH, shown_image
from cli.output.views import Listing, Row

_COLUMNS = ("Service", "State", "Replicas", "Address", "Reason")
VIEW = Listing(
    {name: name.upper() for name in (*_COLUMNS, "ID", "Name", "Image", "Tone")}, _COLUMNS
)


def format_row(name: str, service: Any, state: Any, addresses: Sequence[str]) -> Row:
    """Return the row of a service with a short name; `state` is the JSON of `WireCondition`."""
    status, task = service["ServiceStatus"], service["Spec"]["TaskTemplate"]
    return {
        "ID": service["ID"][:ID_WIDTH],
        "Name": service["Spec"]["Name"],
        "Service": name,
        "Image": shown_image((task.get("ContainerSpec") or {}).get("Image", "")),
        "State": state["Label"],
        "Tone": state["Tone"],
        "Replicas": f"{status['RunningTasks']}/{status['DesiredTasks']}",
        "Address": ", ".join(addresses),
        "Reason": state.get("Reason", ""),
    }
