"""Turns the Engine's JSON of volumes into the rows of `volume ls`. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from cli.formats.service import natural_key
from cli.output.views import Listing, Row

VIEW = Listing(
    headers={
        "Name": "VOLUME NAME",
        "Driver": "DRIVER",
        "Scope": "SCOPE",
        "Mountpoint": "MOUNTPOINT",
        "Labels": "LABELS",
        "Links": "LINKS",
        "Size": "SIZE",
        "Availability": "AVAILABILITY",
        "Group": "GROUP",
        "Status": "STATUS",
    },
    columns=("Driver", "Name"),
    raw=(("name", "Name"), ("driver", "Driver")),
    raw_quiet="name",
)
_USE_HEADERS = {
    **{field: field.upper() for field in ("Node", "ID", "Use", "Services", "Origin")},
    "UsedAt": "USED AT",
}
EVERYWHERE = VIEW._replace(
    headers={**VIEW.headers, **_USE_HEADERS}, columns=("Node", *VIEW.columns, "Use", "Services")
)


def _describe_use(volume: Mapping[str, Any], nodes: Mapping[str, str]) -> Row:
    use = volume["Use"]
    return {
        "Node": nodes.get(volume["NodeID"], volume["NodeID"]),
        "Use": use["State"],
        "Services": ", ".join(use["Services"]),
        **{field: use[field] for field in ("ID", "UsedAt", "Origin")},
    }


def volume_rows(
    volumes: Iterable[Mapping[str, Any]], nodes: Mapping[str, str] | None = None
) -> list[Row]:
    """Return the rows of `volume ls`, sorted by name; `nodes` has names for a list of all nodes."""
    return [
        {
            **{field: volume[field] for field in ("Name", "Driver", "Scope", "Mountpoint")},
            **({} if nodes is None else _describe_use(volume, nodes)),
            # Docker's client has these fields, too, and nothing to show in them.
            **dict.fromkeys(("Links", "Size", "Availability", "Group", "Status"), "N/A"),
            "Labels": ",".join(f"{k}={v}" for k, v in sorted((volume["Labels"] or {}).items())),
        }
        for volume in sorted(volumes, key=lambda volume: natural_key(volume["Name"]))
    ]
