"""Merges compose files by Docker Compose's rules. Pure.

Source: "Merge and override" in the Compose specification.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Hashable, Mapping
from typing import Any

from stack.schema.buildkey import merged_builds
from stack.schema.duplicates import file_target

_REPLACED_LISTS = frozenset({"command", "entrypoint", "test"})
FILE_SOURCES = frozenset({"file", "content", "environment", "driver"})


def _identify_port(port: Mapping[str, Any]) -> Hashable:
    address = port.get("host_ip", "").removeprefix("0.0.0.0")  # noqa: S104 -- the default
    return address, port.get("published"), port.get("target"), port.get("protocol", "tcp")


_IDENTITIES: Mapping[str, Callable[[Any], Hashable]] = {
    "config": lambda pool: pool.get("subnet"),
    "configs": lambda use: file_target("configs", use),
    "devices": lambda item: item.split(":")[:2][-1] if isinstance(item, str) else repr(item),
    "env_file": lambda file: file.get("path"),
    "ports": _identify_port,
    "secrets": lambda use: posixpath.join("/run/secrets", file_target("secrets", use)),
    "tmpfs": lambda item: item.partition(":")[0],
    "volumes": lambda volume: posixpath.normpath(volume.get("target", "")),
}
"""For lists with these keys, what makes a later item replace an earlier one."""
_UNCHECKED = frozenset(
    {"blkio_config", "develop", "models", "post_start", "pre_stop", "provider", "storage_opt"}
    | {"use_api_socket", "volume_driver"}
)


def merge_files(earlier: dict[str, Any], later: dict[str, Any]) -> dict[str, Any]:
    """Return what two files say together, with the extensions of the earlier one."""
    found = earlier | {key: value for key, value in later.items() if not key.startswith("x-")}
    for section in ("services", "networks", "volumes", "secrets", "configs"):
        if section in earlier and section in later:
            found[section] = earlier[section] | {
                name: _merge_object(section, earlier[section].get(name, {}), item)
                for name, item in later[section].items()
            }
    return found


def _merge_object(section: str, earlier: dict[str, Any], later: dict[str, Any]) -> dict[str, Any]:
    if section in {"secrets", "configs"} and later.keys() & {"external", *FILE_SOURCES}:
        earlier = {key: value for key, value in earlier.items() if key not in FILE_SOURCES}
    found = earlier | later
    for key in earlier.keys() & later.keys():
        old, new = earlier[key], later[key]
        if key == "build":
            found[key] = merged_builds(old, new)
        elif key in {"environment", "ulimits"} and section == "services":
            found[key] = old | new
        elif key == "logging" and len({old.get("driver"), new.get("driver")} - {None}) > 1:
            found[key] = new
        elif key not in _UNCHECKED and not key.startswith("x-"):
            found[key] = _merge_value(key, old, new)
    return found


def _merge_value(key: str, earlier: Any, later: Any) -> Any:
    if isinstance(earlier, dict) and isinstance(later, dict):
        return earlier | {k: _merge_value(k, earlier.get(k), value) for k, value in later.items()}
    if isinstance(earlier, list) and isinstance(later, list) and key not in _REPLACED_LISTS:
        identify = _IDENTITIES.get(key, repr)
        return list({identify(item): item for item in (*earlier, *later)}.values())
    return earlier if later is None else later
