"""Turns the Engine's JSON of networks into the rows of `network ls`. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from cli.formats.service import ID_WIDTH, natural_key
from cli.output.views import Listing, Row
from gotext.durations import format_instant

VIEW = Listing(
    headers={
        "ID": "NETWORK ID",
        "Name": "NAME",
        "Driver": "DRIVER",
        "Scope": "SCOPE",
        "IPv4": "IPV4",
        "IPv6": "IPV6",
        "Internal": "INTERNAL",
        "Labels": "LABELS",
        "CreatedAt": "CREATED AT",
    },
    columns=("ID", "Name", "Driver", "Scope"),
    raw=(("network_id", "ID"), ("name", "Name"), ("driver", "Driver"), ("scope", "Scope")),
    raw_quiet="network_id",
)


def network_rows(networks: Iterable[Mapping[str, Any]], *, truncate: bool) -> list[Row]:
    """Return the rows of `network ls`, sorted by name."""
    return [
        {
            "ID": network["Id"][:ID_WIDTH] if truncate else network["Id"],
            "Name": network["Name"],
            "Driver": network["Driver"],
            "Scope": network["Scope"],
            "IPv4": str(network.get("EnableIPv4", True)).lower(),
            "IPv6": str(network.get("EnableIPv6", False)).lower(),
            "Internal": str(network.get("Internal", False)).lower(),
            "Labels": ",".join(f"{k}={v}" for k, v in sorted((network["Labels"] or {}).items())),
            "CreatedAt": format_instant(network["Created"]),
        }
        for network in sorted(networks, key=lambda network: natural_key(network["Name"]))
    ]
