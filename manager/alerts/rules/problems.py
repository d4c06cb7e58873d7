"""What can be wrong with one service, before `incidents.py` decides which of it is an alert."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import Enum, auto
from typing import NamedTuple

from manager.alerts.conditions import Cover, choose_hold
from manager.alerts.health import Health, is_away, is_in_maintenance
from proto.objects import Alert, Node, Service
from proto.system.storedtimes import has_elapsed

_JOIN_SECONDS = 120.0
"""For how long after an alert the outages of dependent services count as its effects."""


class Kind(Enum):
    """What a problem is about."""

    DEPLOYMENT = auto()
    """An update, a job or a migration has failed."""
    TASKS = auto()
    OUTAGE = auto()
    """Clients are not served. Only an alert that has said so covers this."""


class Problem(NamedTuple):
    """A condition of a service.

    Attributes:
        happened_at: when it happened, if it is an event and not a state.
        causes: the absent nodes to which it is due.
        affects: replaces the description of the service's tasks.
        began_at: when it began, if it is a state and that is known.
        is_of_old_version: whether it concerns the tasks that a failed update has left running.
        has_failed: see `Condition`.
    """

    rule: str
    summary: str
    advice: str
    happened_at: float = 0.0
    hold_seconds: float = 0.0
    causes: Sequence[Node] = ()
    affects: str = ""
    began_at: float = 0.0
    kind: Kind = Kind.TASKS
    observed_at: float | None = None
    task_id: str = ""
    is_of_old_version: bool = False
    has_failed: bool = False
    is_site_down: bool = False

    @property
    def cover(self) -> Cover:
        """Whether the alerts of nodes tell of it."""
        return Cover.NODE if self.causes and all(map(is_away, self.causes)) else Cover.NONE

    @property
    def wait_seconds(self) -> float:
        """Its hold, which is longer if a node's maintenance has a part in it."""
        is_planned = any(map(is_in_maintenance, self.causes))
        return choose_hold(
            is_planned=is_planned, seconds=self.hold_seconds, is_site_down=self.is_site_down
        )


class Incident(NamedTuple):
    """A service with its problems, causes before their effects.

    Attributes:
        is_down: whether it fails its clients; a job or a migration has none.
        alerts: its open alerts, by rule.
    """

    service: Service
    health: Health | None
    problems: list[Problem]
    is_down: bool
    alerts: dict[str, Alert]

    @property
    def outage_alert(self) -> Alert | None:
        """The open alert which has said that the service is down, while it is."""
        found = (alert for alert in self.alerts.values() if self.service.id in alert.items)
        return (
            min(found, key=lambda alert: alert.created_at, default=None) if self.is_down else None
        )


def list_effects(alert: Alert | None, down: Collection[str], now: float) -> tuple[str, ...]:
    """Return those of some services that are down for which an alert stands, or will."""
    if alert is None or not has_elapsed(alert.created_at, _JOIN_SECONDS, now):
        return tuple(sorted(down))
    return tuple(key for key in alert.items if key in down)
