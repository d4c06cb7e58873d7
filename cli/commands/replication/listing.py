"""The columns that `swarm volume ls` has once the cluster has a replicated volume."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from cli.output.views import Listing, Row
from cli.program import Console
from gotext.units import binary_size
from proto.volumes.replication.wire import VOLUMES_PATH

_ADDED = ("Owner", "Copies", "Used", "State")


def _describe_copy(copy: Any) -> str:
    facts = [] if copy["State"] == "ready" else [copy["State"]]
    facts += [] if copy["AgeSeconds"] is None else [f"{copy['AgeSeconds']:.0f}s old"]
    return f"{copy['Node']} ({', '.join(facts)})"


def _describe_volume(volume: Any) -> Row:
    used = "?" if volume["UsedBytes"] is None else binary_size(volume["UsedBytes"])
    standbys = (copy for copy in volume["Copies"] if copy["Role"] == "standby")
    return {
        "Owner": volume["Owner"],
        "Copies": ", ".join(map(_describe_copy, standbys)),
        "Used": f"{used} / {binary_size(volume['SizeBytes'])}",
        "State": volume["State"],
    }


def add_copies(console: Console, view: Listing, rows: Sequence[Row]) -> tuple[Listing, list[Row]]:
    """Return a list of volumes with the owner, the copies and the space of each replicated one."""
    found = {
        volume["Name"]: _describe_volume(volume) for volume in console.engine.get(VOLUMES_PATH)
    }
    headers = {**view.headers, **{name: name.upper() for name in _ADDED}}
    empty = dict.fromkeys(_ADDED, "")
    return (
        view._replace(headers=headers, columns=(*view.columns, *_ADDED)),
        [{**row, **found.get(row["Name"], empty)} for row in rows],
    )
