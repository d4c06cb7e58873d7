"""The versions of the compose file format, and which of them introduced each key. Pure.

As in Docker Compose, a file may use any key whatever its version. `stack config` prints a version
that has them all, because Docker's client reads a file by the schema of its version.
Source: the schemas 3.0 to 3.13 of docker/cli (`cli/compose/schema/data`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from stack.document import Path
from stack.schema.values import Spot

LATEST = 13

_SERVICE = ("services", "*")
_DEPLOY = (*_SERVICE, "deploy")
# The part "#" of a path means an item of a list in its long form.
_SINCE: Mapping[Path, int] = {
    ("secrets",): 1,
    (*_SERVICE, "secrets"): 1,
    (*_SERVICE, "ports", "#", "*"): 2,
    (*_SERVICE, "volumes", "#", "*"): 2,
    (*_DEPLOY, "endpoint_mode"): 2,
    ("networks", "*", "attachable"): 2,
    ("configs",): 3,
    (*_SERVICE, "configs"): 3,
    (*_SERVICE, "credential_spec"): 3,
    (*_DEPLOY, "placement", "preferences"): 3,
    (*_SERVICE, "healthcheck", "start_period"): 4,
    (*_DEPLOY, "update_config", "order"): 4,
    ("volumes", "*", "name"): 4,
    ("x-",): 4,
    (*_SERVICE, "isolation"): 5,
    (*_DEPLOY, "resources", "reservations", "generic_resources"): 5,
    ("networks", "*", "name"): 5,
    ("secrets", "*", "name"): 5,
    ("configs", "*", "name"): 5,
    (*_SERVICE, "volumes", "#", "tmpfs"): 6,
    (*_SERVICE, "init"): 7,
    (*_DEPLOY, "rollback_config"): 7,
    (*_SERVICE, "x-"): 7,
    ("networks", "*", "x-"): 7,
    ("volumes", "*", "x-"): 7,
    ("secrets", "*", "x-"): 7,
    ("configs", "*", "x-"): 7,
    (*_DEPLOY, "placement", "max_replicas_per_node"): 8,
    ("secrets", "*", "driver"): 8,
    ("secrets", "*", "driver_opts"): 8,
    ("secrets", "*", "template_driver"): 8,
    ("configs", "*", "template_driver"): 8,
    (*_SERVICE, "credential_spec", "config"): 8,
    (*_DEPLOY, "resources", "limits", "pids"): 9,
    (*_SERVICE, "cgroupns_mode"): 9,
    (*_SERVICE, "healthcheck", "start_interval"): 12,
    (*_SERVICE, "oom_score_adj"): 13,
    (*_SERVICE, "networks", "*", "driver_opts"): 13,
}
_DEPTHS = sorted({len(path) for path in _SINCE})


def minor_of(version: Any, spot: Spot) -> int:
    """Return the minor number of a version 3.x; any other version, or none, is the latest.

    Raises:
        InvalidError: the version is no string.
    """
    if not isinstance(version, str):
        raise spot.wrong('must be a string such as "3.8", or be omitted')
    major, _, minor = version.partition(".")
    return int(minor) if major == "3" and minor in map(str, range(LATEST + 1)) else LATEST


def minor_needed(paths: Iterable[Path]) -> int:
    """Return the minor number of the first version that has all these keys."""
    return max((_SINCE.get(_pattern(path), 0) for path in paths if len(path) in _DEPTHS), default=0)


def _pattern(path: Path) -> Path:
    parts: list[str] = []
    for i, part in enumerate(path):
        if isinstance(part, int):
            parts.append("#")
        elif i == 1 or parts[2:] == ["networks"] or (parts[-1:] == ["#"] and part != "tmpfs"):
            parts.append("*")
        else:
            parts.append("x-" if part.startswith("x-") else part)
    return tuple(parts)
