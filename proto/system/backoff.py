"""Exponential backoff: pauses that double up to a limit. Pure.

A retry loop keeps a `Backoff`. Code that stores a count of failures calls `compute_pause`, and code
that stores its last pause calls `grow_pause`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import random

# Enough to take a nanosecond beyond any limit; a float overflows at 1024.
_DOUBLINGS_MAX = 128


def compute_pause(doublings: int, seconds_first: float, seconds_max: float) -> float:
    """Return the pause that follows `doublings` earlier ones, so `seconds_first` for 0."""
    return min(seconds_first * 2.0 ** min(doublings, _DOUBLINGS_MAX), seconds_max)


def grow_pause(
    seconds_last: float, seconds_first: float, seconds_max: float, *, factor: float = 2.0
) -> float:
    """Return the pause that follows one of `seconds_last`, which is 0 if there was none."""
    return min(max(seconds_last * factor, seconds_first), seconds_max)


def add_jitter(seconds: float, rng: random.Random, share: float = 0.5) -> float:
    """Shorten a pause by up to `share` of it, so that nodes retry at different times."""
    return seconds * rng.uniform(1 - share, 1)


class Backoff:
    """The pauses between the attempts of one operation."""

    __slots__ = ("_factor", "_rng", "_seconds_first", "_seconds_last", "_seconds_max")

    def __init__(
        self,
        seconds_first: float,
        seconds_max: float,
        *,
        rng: random.Random | None = None,
        factor: float = 2.0,
    ) -> None:
        """Start with the shortest pause. With `rng`, each is shortened by up to half."""
        self._seconds_first = seconds_first
        self._seconds_max = seconds_max
        self._rng = rng
        self._factor = factor
        self._seconds_last = 0.0

    @property
    def seconds(self) -> float:
        """The next pause, without jitter."""
        return grow_pause(
            self._seconds_last, self._seconds_first, self._seconds_max, factor=self._factor
        )

    def next_seconds(self) -> float:
        """Return the next pause, and make the one after it longer."""
        pause = self._seconds_last = self.seconds
        return pause if self._rng is None else add_jitter(pause, self._rng)

    def slow_down(self) -> None:
        """Continue with the longest pause, when frequent attempts are known to be useless."""
        self._seconds_last = self._seconds_max

    def reset(self) -> None:
        """Start again with the shortest pause, after a success."""
        self._seconds_last = 0.0
