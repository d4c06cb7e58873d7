"""What `swarm doctor` has found out about nodes and the cluster."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Literal

import msgspec

Grade = Literal["ok", "advice", "warning", "failure"]
"""A failure hinders work now, a warning may do so soon, and advice makes a cluster safer."""

Topic = Literal[
    "node",
    "quorum",
    "versions",
    "clock",
    "disk",
    "cgroups",
    "kernel",
    "ports",
    "firewall",
    "networks",
    "certificates",
    "leftovers",
    "security",
    "logs",
    "images",
    "proxy",
    "backups",
    "volumes",
    "alerts",
    "survival",
]

_NAMED_MAX = 5


class Check(msgspec.Struct, frozen=True, rename="pascal"):
    """The result of one check; the Engine API shows it as it is.

    Attributes:
        what: what was found, as a sentence.
        remedy: what helps, as a sentence; only a check that is ok has none.
        nodes: the names of the nodes that it is about; empty for the whole cluster.
    """

    topic: Topic
    grade: Grade
    what: str
    remedy: str = ""
    nodes: tuple[str, ...] = ()


def or_else_ok(topic: Topic, found: Iterable[Check], what: str) -> list[Check]:
    """Return what was found; if that is nothing, a check that says what is in order."""
    return list(found) or [Check(topic, "ok", what)]


def some_of(names: Sequence[str]) -> str:
    """Name the first few of many things, and count the others."""
    more = len(names) - _NAMED_MAX
    return ", ".join(names[:_NAMED_MAX]) + (f" and {more} more" if more > 0 else "")
