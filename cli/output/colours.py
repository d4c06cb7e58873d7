"""Chooses the colours of states, so that what is wrong in a long table catches the eye. Pure."""

from __future__ import annotations

from typing import Literal

type Colour = Literal["", "red", "green", "yellow"]

_CODES = {"red": 31, "green": 32, "yellow": 33}
_WORDS: dict[str, Colour] = {
    **dict.fromkeys(("running", "complete", "ready"), "green"),
    **dict.fromkeys(("failed", "rejected", "orphaned", "down", "unreachable"), "red"),
    **dict.fromkeys(("new", "pending", "assigned", "accepted", "preparing"), "yellow"),
    **dict.fromkeys(("starting", "unknown", "disconnected", "drain", "pause"), "yellow"),
}
_STATES = frozenset({"Availability", "CurrentState", "ManagerStatus", "Status"})


def colour_of(field: str, text: str) -> Colour:
    """Return the colour for a field of a table; "" for that of other text.

    Args:
        field: the field's name in templates, such as `CurrentState`.
        text: what the field shows, such as `Failed 3 minutes ago`.
    """
    if field in _STATES:
        return _WORDS.get(text.partition(" ")[0].lower(), "")
    if field == "Error":
        return "red"
    running, slash, wanted = text.partition(" ")[0].partition("/")
    if field == "Replicas" and slash and running.isdigit() and running != wanted:
        return "yellow" if int(running) else "red"
    return ""


def painted(field: str, text: str) -> str:
    """Return a field's text with the codes that give it its colour on a terminal."""
    colour = colour_of(field, text)
    return f"\x1b[{_CODES[colour]}m{text}\x1b[0m" if colour and text else text
