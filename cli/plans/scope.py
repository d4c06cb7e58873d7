"""Decides whether a command means the same on every manager. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

_FOR_CLUSTER = frozenset(
    """
    access alert audit auth-provider backup backup-key backup-target ca certificate client
    collection config cp domain down exec grant join-token logs node org port-forward proxy ps
    registry repo restart role route run secret service service-account simulate stack start stop
    team token top totp trace trust unlock-key up update user vuln vulndb web
    volume/backups volume/migrate volume/promote volume/snapshot
    """.split()  # noqa: SIM905 -- one word on a line would be harder to read
)
_SELF = "self"


def is_for_cluster(words: Sequence[str], flags: Mapping[str, Any]) -> bool:
    """Tell that by a command's words, such as `service ls`. One that is not listed does not."""
    if _SELF in (flags.get("node"), flags.get("builder")):
        return False
    is_listed = words[0] in _FOR_CLUSTER or "/".join(words[:2]) in _FOR_CLUSTER
    return is_listed or bool(flags.get("node") or flags.get("all-nodes"))
