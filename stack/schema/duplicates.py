"""Drops ports, mounts, secrets and configs that a service lists twice for one place. Pure.

Docker Compose keeps the last of them, and a manager would refuse the service.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from typing import Any

Item = Mapping[str, Any]


def file_target(section: str, use: Item) -> str:
    """Return the target of a service's secret or config; a relative one is below /run/secrets."""
    source = use.get("source", "")
    return str(use.get("target") or (source if section == "secrets" else f"/{source}"))


def _port(port: Item) -> Hashable:
    if not port.get("published"):
        return id(port)  # Each gets a number of its own.
    return port["published"], port.get("target"), port.get("protocol", "tcp").lower()


_PLACES: Mapping[str, Callable[[Item], Hashable]] = {
    "ports": _port,
    "volumes": lambda volume: volume.get("target"),
    "secrets": lambda use: file_target("secrets", use),
    "configs": lambda use: file_target("configs", use),
}


def duplicated(service: Mapping[str, Any]) -> dict[str, list[Item]]:
    """Return the keys of a service that have duplicates, each with the items that remain."""
    found = {}
    for key, place_of in _PLACES.items():
        kept: dict[Hashable, Item] = {}
        for item in service.get(key, ()):
            place = place_of(item)
            # A port is often repeated for IPv6, and a service has only an IPv4 address.
            if place not in kept or ":" not in item.get("host_ip", ""):
                kept[place] = item
        if len(kept) < len(service.get(key, ())):
            found[key] = list(kept.values())
    return found
