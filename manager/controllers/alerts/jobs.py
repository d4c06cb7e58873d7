"""What the daemon asks of the child process that runs Apprise. Pure."""

from __future__ import annotations

from typing import override

import msgspec

SECONDS_MAX = 25


class Job(msgspec.Struct, frozen=True):
    """A message to send; without a body, the URL is only checked.

    The child answers with one line: why it has failed, or nothing.
    """

    url: str
    kind: str
    title: str = ""
    body: str = ""
    level: str = "info"

    @override
    def __repr__(self) -> str:
        """Hide the URL."""
        return f"Job(kind={self.kind!r})"
