"""Decides whether a request is repeated after an attempt that gave no answer. Pure.

During a fail-over, clients should see a pause and not an error, but no change may be made twice. So
a request is repeated if the first attempt certainly did nothing, or if a second attempt is
harmless. Most requests make sure of the latter themselves: one that creates an object contains the
object's ID, an update contains the version for which it was made, and removing an object twice
changes nothing.
"""

from __future__ import annotations

from enum import Enum, auto

import msgspec

from engine.interfaces.peers import Quorum
from proto.ids import NodeID
from proto.sessions.managers import ManagerPeer

# This manager already waited when it found out that it cannot reach a majority. The short time here
# is for a majority that comes back at this moment.
LOST_SECONDS_MAX = 1.0


class Kind(Enum):
    """The kinds of requests, by what a repetition does."""

    READ = auto()
    """The request changes nothing."""
    REPEATABLE = auto()
    """A second attempt is recognised, and changes nothing more."""
    ONCE = auto()
    """A second attempt would make another change."""


class Ended(Enum):
    """How an attempt without an answer ended."""

    NOTHING_DONE = auto()
    """There was no leader, or it could not be reached; nothing was done."""
    UNKNOWN = auto()
    """The attempt may have succeeded, or may still succeed."""


class Destination(Enum):
    """Where the next attempt is made."""

    HERE = auto()
    THERE = auto()
    NOWHERE = auto()


class NextStep(Enum):
    """What to do next."""

    REPEAT = auto()
    STOP_WITHOUT_LEADER = auto()
    STOP_IN_DOUBT = auto()


class AttemptHistory(msgspec.Struct, frozen=True):
    """What is known about the earlier attempts at a request."""

    is_in_doubt: bool = False


def place_of(own: NodeID, leader: ManagerPeer | None, *, is_leader: bool) -> Destination:
    """Return where the next attempt is to be made."""
    if is_leader:
        return Destination.HERE
    if leader is None or leader.node_id == own or not leader.address:
        return Destination.NOWHERE  # An election is under way, or its result is not known yet.
    return Destination.THERE


def next_attempt(
    ended: Ended,
    kind: Kind,
    progress: AttemptHistory,
    *,
    waited: float,
    limit: float,
    is_majority_lost: bool = False,
    lost_after: float = 0.0,
) -> tuple[NextStep, AttemptHistory]:
    """Decide what to do after an attempt that gave no answer.

    Args:
        ended: how the attempt ended.
        kind: the kind of the request.
        progress: what is known about the earlier attempts.
        waited: seconds since the request arrived.
        limit: how many seconds the request may take.
        is_majority_lost: whether this manager knows that it cannot reach a majority of the
            managers, so that no leader can be elected.
        lost_after: how many seconds after the request's arrival it found that out. A leader that
            has stalled believes it too, until it hears from its successor.
    """
    if is_majority_lost:
        limit = min(limit, LOST_SECONDS_MAX + (0.0 if kind is Kind.READ else lost_after))
    is_in_doubt = progress.is_in_doubt or (ended is Ended.UNKNOWN and kind is not Kind.READ)
    after = AttemptHistory(is_in_doubt)
    if is_in_doubt and kind is Kind.ONCE:
        return NextStep.STOP_IN_DOUBT, after
    if waited >= limit:
        return (NextStep.STOP_IN_DOUBT if is_in_doubt else NextStep.STOP_WITHOUT_LEADER), after
    return NextStep.REPEAT, after


def no_leader(quorum: Quorum) -> str:
    """Return the message that says why there is no leader, and what the user can do."""
    if quorum.refusal and not quorum.is_reachable:
        return (
            f"this manager does not have a leader: {quorum.refusal} (a manager needs leave --force)"
        )
    state = (
        f"the swarm does not have a leader: {quorum.reachable} of {quorum.total} managers reachable"
    )
    if quorum.is_reachable and quorum.disk_fault:
        return f"{state}, but this manager's disk is full or failing: {quorum.disk_fault}"
    if quorum.is_reachable:
        return f"{state}; none was elected in time, try again"
    return (
        f"{state}, but {quorum.majority} are needed. Make sure more than half of the managers are "
        "online and can reach this one. Only if the others are permanently lost, run this on one "
        "remaining manager: swarm init --force-new-cluster"
    )


def in_doubt(sentence: str) -> str:
    """Return the message for a change of which nobody knows whether it was made."""
    return (
        f"{sentence}; the change may or may not have been applied: check, and retry if it was not"
    )
