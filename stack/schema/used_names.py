"""Finds the networks, volumes, secrets and configs that services use and no file defines. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

DEFAULT_NETWORK = "default"


def undefined(section: str, name: str) -> str:
    """Return the message for a name that is missing from a section such as `volumes`."""
    return f"undefined {section.removesuffix('s')} {name!r}: define it under {section}"


def undefined_names(manifest: Mapping[str, Any], service: Mapping[str, Any]) -> Iterator[str]:
    """Yield a message for each undefined name that a service uses."""
    for section, name in used_names(service):
        if name not in manifest.get(section, {}) and (section, name) != (
            "networks",
            DEFAULT_NETWORK,
        ):
            yield undefined(section, name)


def used_names(service: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the section and the name of each use of a network, volume, secret or config."""
    volumes = service.get("volumes", ())
    used = {
        "networks": service.get("networks") or [DEFAULT_NETWORK],
        "volumes": [
            use["source"] for use in volumes if use.get("type") == "volume" and "source" in use
        ],
        "secrets": [use.get("source", "") for use in service.get("secrets", ())],
        "configs": [use.get("source", "") for use in service.get("configs", ())],
    }
    for section, names in used.items():
        yield from ((section, name) for name in names)
