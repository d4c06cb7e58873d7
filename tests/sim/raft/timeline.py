"""`Timeline`, the interface to a run that all parts of the simulator use."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol


class Timeline(Protocol):
    """The virtual time, the source of randomness and the trace of a run."""

    def random(self) -> float:
        """Draw a number between 0 and 1 from the only source of randomness."""

    def after(self, delay: float, function: Callable[[Any], None], argument: Any) -> None:
        """Schedule an event after a delay."""

    def note(self, *what: object) -> None:
        """Add a line to the trace."""
