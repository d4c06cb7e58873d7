"""The JSON of the consequences that keep a change from being made. Pure."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from proto.services.consequences import Consequence, Grade


class WireConsequence(msgspec.Struct, frozen=True, rename="pascal"):
    """A harm that the parameter `accept` has to name. With `IsQuestion`, a yes is enough."""

    harm: str
    message: str
    is_question: bool


def convert_consequences(found: Iterable[Consequence]) -> list[WireConsequence]:
    """Convert consequences to JSON."""
    return [WireConsequence(row.harm, row.message, row.grade is Grade.QUESTION) for row in found]
