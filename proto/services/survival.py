"""What becomes of an application if a node dies, as the API shows it, and in words. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

import msgspec

SURVIVAL_PATH = "/applications/v1/survival"

type Effect = Literal["goes-on", "fails-over", "stops"]
type Weakness = Literal["volume", "copy", "constraint", "capacity", "quorum", "name"]
"""`copy` is a replicated volume that has no complete standby yet."""


class Reason(msgspec.Struct, frozen=True, rename="pascal"):
    """Why an application stops, and what to do about it; neither text ends with a full stop."""

    weakness: Weakness
    text: str
    remedy: str


class Fate(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """What the loss of `Node` does to a stack, or to a service outside of stacks.

    `LossSeconds` is the `max-loss` of the volumes that fail over, and `LostVolumes` are those that
    start empty. `Reasons` say why it stops.
    """

    application: str
    node: str
    effect: Effect
    loss_seconds: float = 0.0
    lost_volumes: tuple[str, ...] = ()
    reasons: tuple[Reason, ...] = ()
    routes: tuple[str, ...] = ()


def describe_fate(fate: Fate) -> str:
    """Return a sentence without its full stop, such as "shop goes on"."""
    if fate.effect == "stops":
        return f"{fate.application} stops: {'; '.join(reason.text for reason in fate.reasons)}"
    if fate.effect == "goes-on":
        return f"{fate.application} goes on"
    losses = [f"up to {fate.loss_seconds:g}s of writes"] if fate.loss_seconds else []
    losses += (f"the content of volume {name}" for name in fate.lost_volumes)
    return f"{fate.application} fails over, and loses {' and '.join(losses) or 'no data'}"


def list_remedies(fates: Iterable[Fate]) -> list[str]:
    """Return each remedy once."""
    return list(dict.fromkeys(reason.remedy for fate in fates for reason in fate.reasons))
