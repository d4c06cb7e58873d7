"""The rule by which a service is scaled, and what it needs to know of its tasks. Pure.

The rule is a label, as every client and compose file can set labels: `min=2,max=10,cpu=70%`. The
program `swarm` has the flag `--autoscale` for it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from proto.errors import InvalidError
from proto.parsing.units.durations import read_seconds
from proto.text import quoted, whole_number

AUTOSCALE = "swarm.autoscale"

UP_SECONDS, DOWN_SECONDS = 15.0, 300.0
"""Over how long every measurement has to agree before a service gets more, or fewer, tasks.

Source: the second is that of Kubernetes' horizontal autoscaler.
"""
WINDOW_SECONDS_MAX = 3600
_EXAMPLE = (
    "use the form min=2,max=10,cpu=70%, optionally with the stabilization windows up=15s and "
    "down=5m"
)


class ScalingRule(NamedTuple):
    """Between which numbers of replicas a service is kept, and by what.

    Attributes:
        least, most: the limits.
        cpu: which part of its CPUs a task is to use, such as 0.7; 0 if that does not count.
        memory: the same of its memory.
        up_seconds: for how long more replicas must have been needed before there are more.
        down_seconds: the same for fewer.
        requests: how many requests per second of its routes a task is to get; 0 if they do not
            count.
    """

    least: int
    most: int
    cpu: float = 0.0
    memory: float = 0.0
    up_seconds: float = UP_SECONDS
    down_seconds: float = DOWN_SECONDS
    requests: int = 0

    def within(self, replicas: int) -> int:
        """Return the number between the limits that is nearest to this one."""
        return min(max(replicas, self.least), self.most)


def scaling_rule(labels: Mapping[str, str]) -> ScalingRule | None:
    """Return the rule in a service's labels; None if a person scales the service.

    Raises:
        InvalidError: the rule cannot be understood; the message has an example.
    """
    text = labels.get(AUTOSCALE)
    if text is None:
        return None
    parts: dict[str, str] = {}
    for part in text.split(","):
        key, _, value = part.strip().partition("=")
        if key in parts:
            raise _invalid(text, f"{key} is specified twice")
        parts[key] = value
    if unknown := parts.keys() - {"min", "max", "cpu", "memory", "rps", "up", "down"}:
        raise _invalid(text, f"unknown key {quoted(min(unknown))}")
    least = whole_number(parts.get("min", "1"))
    most = whole_number(parts.get("max", ""))
    if not least or not most or most < least:
        raise _invalid(text, "max is required, and min must be between 1 and max")
    rule = ScalingRule(
        least,
        most,
        _share(text, parts, "cpu"),
        _share(text, parts, "memory"),
        _seconds(text, parts, "up", UP_SECONDS),
        _seconds(text, parts, "down", DOWN_SECONDS),
        whole_number(parts.get("rps", "0")) or 0,
    )
    if "rps" in parts and not rule.requests:
        raise _invalid(text, "rps must be a number of requests per second and task, at least 1")
    if not rule.cpu and not rule.memory and not rule.requests:
        raise _invalid(text, "a cpu or memory target is required, or rps")
    return rule


def _share(text: str, parts: Mapping[str, str], key: str) -> float:
    if key not in parts:
        return 0.0
    percent = whole_number(parts[key].removesuffix("%"))
    if not percent or percent > 100:  # noqa: PLR2004 -- percent
        raise _invalid(text, f"{key} must be a percentage from 1% to 100%")
    return percent / 100


def _seconds(text: str, parts: Mapping[str, str], key: str, default: float) -> float:
    if key not in parts:
        return default
    seconds = read_seconds(parts[key])
    if seconds is None or seconds > WINDOW_SECONDS_MAX:
        raise _invalid(text, f"{key} must be a duration such as 30s or 5m, at most one hour")
    return seconds


def _invalid(text: str, reason: str) -> InvalidError:
    return InvalidError(f"the service label {AUTOSCALE} is {quoted(text)}: {reason}; {_EXAMPLE}")
