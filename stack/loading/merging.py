"""Merges compose files: each later file adds to the earlier ones, or changes them. Pure.

Source: docker/cli `cli/compose/loader/merge.go`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from stack.schema.buildkey import merged_builds

Merge = Callable[[Any, Any], Any]


def _later(_earlier: Any, later: Any) -> Any:
    return later


def _joined(earlier: list[Any], later: list[Any]) -> list[Any]:
    return [*earlier, *later]


def _by_name(earlier: dict[str, Any], later: dict[str, Any]) -> dict[str, Any]:
    return {**earlier, **later}


def _by_key(key: str, missing: Any = "") -> Merge:
    """Return a function that merges lists of mappings: items with the same `key` are merged.

    The result is sorted by `key`.
    """

    def merge(earlier: list[dict[str, Any]], later: list[dict[str, Any]]) -> list[dict[str, Any]]:
        found = {item.get(key, missing): item for item in [*earlier, *later]}
        return [found[value] for value in sorted(found)]

    return merge


def _fields(table: Mapping[str, Merge] = {}, *, other: Merge = _later) -> Merge:
    def merge(earlier: dict[str, Any], later: dict[str, Any]) -> dict[str, Any]:
        merged = dict(earlier)
        for key, value in later.items():
            merged[key] = table.get(key, other)(earlier[key], value) if key in earlier else value
        return merged

    return merge


def _environment(earlier: dict[str, Any], later: dict[str, Any]) -> dict[str, Any]:
    """Merge environment variables; a later one without a value does not replace a value."""
    return {**earlier, **{k: v for k, v in later.items() if v is not None or k not in earlier}}


def _logging(earlier: dict[str, Any], later: dict[str, Any]) -> dict[str, Any]:
    """Options of another driver mean nothing to this one."""
    is_same = earlier.get("driver", "") == later.get("driver", "") or "driver" not in later
    return _fields({"options": _by_name})(earlier, later) if is_same else later


_DEPLOY = _fields(
    {
        "labels": _by_name,
        "update_config": _fields(),
        "rollback_config": _fields(),
        "restart_policy": _fields(),
        "resources": _fields(
            {"limits": _fields(), "reservations": _fields({"generic_resources": _joined})}
        ),
        "placement": _fields({"constraints": _joined, "preferences": _joined}),
    }
)
_SERVICE = _fields(
    {
        **dict.fromkeys(
            (
                *("cap_add", "cap_drop", "devices", "dns", "dns_search", "env_file", "expose"),
                *("external_links", "extra_hosts", "links", "profiles", "security_opt", "tmpfs"),
                *("device_cgroup_rules", "dns_opt", "group_add", "label_file"),
            ),
            _joined,
        ),
        **dict.fromkeys(("depends_on", "labels", "networks", "sysctls", "ulimits"), _by_name),
        "build": merged_builds,
        "environment": _environment,
        "deploy": _DEPLOY,
        "healthcheck": _fields(),
        "logging": _logging,
        "ports": _by_key("published", 0),
        "volumes": _by_key("target"),
        "secrets": _by_key("source"),
        "configs": _by_key("source"),
    }
)
_FILE = _fields(
    {
        "services": _fields(other=_SERVICE),
        **dict.fromkeys(("networks", "volumes", "secrets", "configs"), _by_name),
    }
)


def merged(earlier: dict[str, Any], later: dict[str, Any]) -> dict[str, Any]:
    """Return what two files say together; of extensions the earlier one's alone count."""
    known = {key: value for key, value in later.items() if not key.startswith("x-")}
    result: dict[str, Any] = _FILE(earlier, known)
    return result
