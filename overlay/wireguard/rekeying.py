"""When a node changes the key of its encrypted tunnels. Pure.

The node first makes a second end of its tunnels, with a new key, beside the one in use. When all
nodes that it talks with have answered the new one, it sends by that, and tells them to do the same.
The former end goes when nobody has used it for a while. So nothing is lost, also on the way to a
node that hears nothing of the managers for some time.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum

import msgspec

KEY_SECONDS = 12 * 3600.0
"""How long a key is used. Source: docs.docker.com, "Overlay network driver", sec. "Encryption"."""

SETTLE_SECONDS = 600.0
"""How long a new key is known before it is used, and a former one is kept without use.

Nodes tell the managers of a new key within 300 s (`nodeport.sessions.describing`).
"""

HEARD_SECONDS = 900.0
"""For so long after its last handshake a peer counts as one that the node talks with."""


class End(msgspec.Struct, frozen=True, kw_only=True):
    """One end of the node's tunnels.

    Attributes:
        made_at: monotonic time.
        was_used: whether the node has sent by it.
        handshakes: the time of day of the last handshake with each peer, by its key; 0 if there was
            none.
    """

    made_at: float
    was_used: bool
    handshakes: Mapping[str, float] = msgspec.field(default_factory=dict)


class KeyStep(Enum):
    """What to do next."""

    NOTHING = "nothing"
    MAKE = "make a new end"
    USE = "use the new end"
    REMOVE = "remove the former end"


def current_of(ends: Mapping[int, End]) -> int:
    """Return the slot that the node sends by: the newest that was used."""
    used = [(end.made_at, slot) for slot, end in ends.items() if end.was_used]
    return max(used, default=(0.0, 0))[1]


def next_step(ends: Mapping[int, End], *, now: float, wall: float) -> KeyStep:
    """Decide what to do next.

    Args:
        ends: by slot, 0 or 1; one of them was used.
        now: monotonic time.
        wall: time of day.
    """
    current = current_of(ends)
    other = ends.get(1 - current)
    if other is None:
        return KeyStep.MAKE if now - ends[current].made_at >= KEY_SECONDS else KeyStep.NOTHING
    if other.was_used:
        is_used = _heard(other, wall) or now - ends[current].made_at < 2 * SETTLE_SECONDS
        return KeyStep.NOTHING if is_used else KeyStep.REMOVE
    is_settled = now - other.made_at >= SETTLE_SECONDS
    return KeyStep.USE if is_settled and not awaited(ends, wall=wall) else KeyStep.NOTHING


def awaited(ends: Mapping[int, End], *, wall: float) -> frozenset[str]:
    """Return the peers that the node talks with, and that have not answered its new end yet."""
    current = current_of(ends)
    other = ends.get(1 - current)
    if other is None or other.was_used:
        return frozenset()
    return frozenset(key for key in _heard(ends[current], wall) if not other.handshakes.get(key))


def _heard(end: End, wall: float) -> list[str]:
    return [key for key, at in end.handshakes.items() if at and wall - at < HEARD_SECONDS]
