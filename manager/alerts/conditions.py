"""What a rule finds: a problem that holds now, and how long it must last to be an alert."""

from __future__ import annotations

from enum import Enum, auto

import msgspec

from proto.access.collections import ROOT
from proto.objects.alerts import WARNING

HOLD_SECONDS = 30.0
"""How long an unplanned outage lasts before it is an alert."""
PLANNED_SECONDS = 600.0
"""The same for a consequence of planned work, such as a drain, a reboot or an update."""
PLANNED_OUTAGE_SECONDS = 180.0
"""The same if that work leaves a route without a task, which its visitors notice."""


class Cover(Enum):
    """Which other alert already tells of a condition."""

    NONE = auto()
    NODE = auto()
    """That of a node. Teams do not get it, so the condition is an alert for them alone."""
    OTHER = auto()
    """One that the same channels get. The condition only keeps an alert that exists."""


class Condition(msgspec.Struct, frozen=True, kw_only=True):
    """A problem; `Alert` describes the fields that it shares with it.

    The texts must not depend on the time, since each change of them is stored.

    Attributes:
        identity: tells it from the other conditions of its rule, also after a rename.
        since: when it began, if the state says so; otherwise 0.
        due_at: no alert is raised before this time, in seconds since the epoch.
        hold_seconds: nor before the leader has seen the condition for this long.
        has_failed: whether it is no longer the planned work that it may have begun as.
        planned_at: when the planned work began, if the state says so; the hold counts from then.
        observed_at: when it was last seen, if it rests on samples. A sample must confirm it after
            the hold.
        has_quiet_items: whether a new item is no reason to tell the channels again.
    """

    rule: str
    identity: str
    subject: str
    summary: str
    affects: str
    advice: str
    severity: str = WARNING
    collection: str = ROOT
    since: float = 0.0
    due_at: float = 0.0
    hold_seconds: float = 0.0
    planned_at: float = 0.0
    cover: Cover = Cover.NONE
    items: tuple[str, ...] = ()
    is_muted: bool = False
    observed_at: float | None = None
    has_quiet_items: bool = False
    task_id: str = ""
    deployment_id: str = ""
    has_failed: bool = False

    @property
    def key(self) -> str:
        """Identifies it among all conditions."""
        return f"{self.rule}/{self.identity}"


def choose_hold(
    *, is_planned: bool, seconds: float = HOLD_SECONDS, is_site_down: bool = False
) -> float:
    """Return how long a condition must last."""
    if not is_planned:
        return seconds
    return PLANNED_OUTAGE_SECONDS if is_site_down else PLANNED_SECONDS
