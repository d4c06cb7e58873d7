"""The JSON of the move of a stack to another collection. Pure."""

from __future__ import annotations

import msgspec


class WireStackMove(msgspec.Struct, kw_only=True, rename="pascal"):
    """What a move of a stack from `Sources` to `Collection` does.

    `Moved` is what goes with its own objects. `Gains` and `Losses` are subjects with their roles.
    """

    sources: list[str]
    collection: str
    moved: list[str]
    gains: list[str]
    losses: list[str]
    warnings: list[str]
