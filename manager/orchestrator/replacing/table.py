"""The transitions by which one task takes the place of another. Pure.

The *method* says why and in which order a slot's task is replaced, and the *phase* how far its
successor has come. Neither is stored: each pass reads both from the slot's tasks.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto


class Method(Enum):
    """Why a task is replaced, and whether it runs until its successor does."""

    RESTART = auto()
    """The old task has ended or was given up, so the slot has no wanted task."""
    STOP_FIRST = auto()
    """An update of a task that is not worth keeping. The successor goes on as after a restart."""
    PREPARE_FIRST = auto()
    """An update in which the old task runs until its successor's container is created."""
    START_FIRST = auto()
    """An update in which the old task runs until its successor does."""
    MOVE = auto()
    """A start-first drain, or a rebalancing."""
    EVICT = auto()
    """A move with only one attempt, since the old task has no right to its node."""


class Phase(Enum):
    """The state of the successor."""

    DUE = auto()
    """There is none, or the last attempt may be followed by another."""
    POSTPONED = auto()
    """It is due, but this pass has created enough tasks."""
    BACKING_OFF = auto()
    """The restart delay is running."""
    EXHAUSTED = auto()
    """The last attempt has failed or timed out, and no other is allowed."""
    STARTING = auto()
    """It is being placed, prepared or started."""
    UNPLACEABLE = auto()
    """It was refused a node, and need not wait for one."""
    BLOCKED = auto()
    """It needs the port, the address, the volume or the capacity of the old task."""
    PREPARED = auto()
    """Its container is created, and the old task is still wanted."""
    STOPPING = auto()
    """It may start once the old task has ended."""
    CLEARED = auto()
    """Nothing is in its way any more."""
    MONITORED = auto()
    """It runs, and has yet to last for the monitoring time."""
    SERVING = auto()
    """It runs, or has run for long enough."""
    SPARE = auto()
    """The update completes although it has no node, since the old task had none either."""
    FAILING = auto()
    """Its version fails requests that the old task still serves."""
    SUPERSEDED = auto()
    """Another update has begun."""
    OBSOLETE = auto()
    """The update was paused or changed, or the move is no longer needed."""


class Action(Enum):
    """A change of the slot's tasks."""

    CREATE = auto()
    """Create a successor that starts as soon as it can."""
    PREPARE = auto()
    """Create a successor that is prepared, and does not start."""
    START = auto()
    """Let the prepared successor start."""
    ACCEPT = auto()
    """Let the successor stand for the slot's version."""
    STOP_OLD = auto()
    GIVE_WAY = auto()
    """Stop the old task, and tell its user why it has not waited for its successor."""
    WITHDRAW = auto()
    """Stop the successor; it leaves no history unless a node has had it."""
    ABANDON = auto()
    """Stop the successor, and keep it in the history."""
    WAIT = auto()


_Actions = tuple[Action, ...]


def _row(*usual: Action, **exceptions: _Actions) -> Mapping[Method, _Actions]:
    return dict.fromkeys(Method, usual) | {Method[name]: row for name, row in exceptions.items()}


TRANSITIONS: Mapping[Phase, Mapping[Method, _Actions]] = {
    Phase.DUE: _row(
        Action.CREATE,
        RESTART=(Action.PREPARE,),
        STOP_FIRST=(Action.STOP_OLD, Action.PREPARE),
        PREPARE_FIRST=(Action.PREPARE,),
        EVICT=(Action.CREATE, Action.WAIT),
    ),
    Phase.POSTPONED: _row(),
    Phase.BACKING_OFF: _row(Action.WAIT),
    Phase.EXHAUSTED: _row(EVICT=(Action.STOP_OLD,)),
    Phase.STARTING: _row(Action.WAIT, STOP_FIRST=(Action.ACCEPT, Action.STOP_OLD)),
    Phase.UNPLACEABLE: _row(Action.WITHDRAW, EVICT=(Action.WITHDRAW, Action.STOP_OLD)),
    Phase.BLOCKED: _row(
        Action.GIVE_WAY, START_FIRST=(Action.WITHDRAW, Action.PREPARE), MOVE=(), EVICT=()
    ),
    Phase.PREPARED: _row(Action.WAIT, PREPARE_FIRST=(Action.STOP_OLD,)),
    Phase.STOPPING: _row(Action.WAIT),
    Phase.CLEARED: _row(Action.ACCEPT, Action.START, START_FIRST=(Action.START,)),
    Phase.MONITORED: _row(Action.WAIT),
    Phase.SERVING: _row(Action.ACCEPT, Action.STOP_OLD, EVICT=(Action.STOP_OLD,)),
    Phase.SPARE: _row(Action.ACCEPT, Action.STOP_OLD),
    Phase.FAILING: _row(Action.ABANDON),
    Phase.SUPERSEDED: _row(Action.ABANDON),
    Phase.OBSOLETE: _row(Action.WITHDRAW),
}
"""What is done in each phase: the usual actions, and those of the methods that differ."""
