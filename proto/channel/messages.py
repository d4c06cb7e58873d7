"""The messages that all features use. A class's name is its tag on the wire. Pure."""

from __future__ import annotations

from typing import override

import msgspec


class Message(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Base of all messages."""

    @override
    def __repr__(self) -> str:
        """Hide the fields, which may hold a password."""
        return f"{type(self).__name__}()"


class Progress(Message, frozen=True):
    """The node's present step; it is sent every second.

    `activity` grows with each sign of progress. It is None from a node that does not measure that.
    """

    step: str = ""
    done_bytes: int = 0
    total_bytes: int = 0
    activity: int | None = None


class Text(Message, frozen=True):
    """The result of a small order."""

    text: str = ""


class Failed(Message, frozen=True):
    """The order has failed."""

    message: str
