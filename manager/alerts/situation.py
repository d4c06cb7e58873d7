"""What the rules judge: the cluster's state, and the few facts that are not stored in it."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import NamedTuple

from manager.alerts.health import Health, find_unhealthy
from manager.store import View
from proto.ids import NodeID


class Facts(NamedTuple):
    """What the leader has observed.

    Attributes:
        voters: the managers with a vote.
        unreachable: those of them that it does not hear.
        locked: the managers that wait for the unlock key.
        advisories: by service name, the IDs of its critical vulnerabilities; None until known.
        silent: the unreachable managers that it does not even hear now and then.
    """

    voters: frozenset[NodeID] = frozenset()
    unreachable: frozenset[NodeID] = frozenset()
    locked: frozenset[NodeID] = frozenset()
    advisories: Mapping[str, tuple[str, ...]] | None = None
    silent: frozenset[NodeID] = frozenset()


class Situation:
    """The argument of a rule; `now` is in seconds since the epoch."""

    def __init__(self, view: View, facts: Facts, now: float) -> None:
        """Keep the parts."""
        self.view = view
        self.facts = facts
        self.now = now

    @cached_property
    def unhealthy(self) -> list[Health]:
        """The services that may have a problem."""
        return find_unhealthy(self.view)
