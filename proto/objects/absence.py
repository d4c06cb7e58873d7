"""What the leader stores about nodes that are away for a moment, or slow."""

from __future__ import annotations

from enum import StrEnum

from proto.ids import TaskID
from proto.objects.spec import Stored

RESTART_SECONDS = 60.0
"""How long a daemon may stay away after it has announced a restart."""


class Departure(StrEnum):
    """What a daemon announces before it stops."""

    RESTART = "restart"
    """Only the daemon stops; its containers keep running."""
    SHUTDOWN = "shutdown"
    """The host shuts down, and stops all containers."""


DOWN_REASONS = {
    Departure.RESTART: "swarmd was stopped and did not come back",
    Departure.SHUTDOWN: "the host was shut down",
}
"""The message of a node that is DOWN after it has announced its departure."""


class Absence(Stored, frozen=True):
    """Why a node is DISCONNECTED. It gets no new tasks, but is not DOWN yet.

    Attributes:
        departure: what the node has announced; None if it only went silent.
        since: when the absence began, in seconds since the epoch.
        is_silent: whether heartbeats are missing, so that its tasks get no traffic.
        ended: its tasks whose containers have exited while the daemon is away.
        held_until: until when it keeps its tasks, because it went silent together with many others;
            0 if it did not. Unless `is_silent`, each node finds out whether it reaches them.
        is_lost: whether it would be DOWN by now if it were not held.
    """

    departure: Departure | None = None
    since: float = 0.0
    is_silent: bool = False
    ended: tuple[TaskID, ...] = ()
    held_until: float = 0.0
    is_lost: bool = False


class ObservedDelay(Stored, frozen=True):
    """How late a node's heartbeat was, and when, in seconds since the epoch."""

    seconds: float = 0.0
    at: float = 0.0
