"""What a monitoring system is told: families of figures, and histograms of durations. Pure.

Whoever measures a duration keeps a `Histogram`, which costs some hundred nanoseconds for each one.
Everything else is counted from what the parts know anyway, at the moment when somebody asks.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from typing import Literal

import msgspec

SECONDS_BOUNDS = (
    *(0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05),
    *(0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0),
)
"""The upper bounds of the ranges in which durations are counted."""

Kind = Literal["counter", "gauge", "histogram"]


class Histogram:
    """Counts durations by their length.

    Attributes:
        counts: how many durations each range has; the last range has no upper bound.
        sum_seconds: all durations together.
    """

    __slots__ = ("counts", "sum_seconds")

    def __init__(self) -> None:
        """Begin without durations."""
        self.counts = [0] * (len(SECONDS_BOUNDS) + 1)
        self.sum_seconds = 0.0

    def observe(self, seconds: float, count: int = 1) -> None:
        """Add a duration, or several of the same length.

        A duration between two readings of a clock that was set back is negative, and counts as 0.
        """
        seconds = max(seconds, 0.0)
        self.counts[bisect_left(SECONDS_BOUNDS, seconds)] += count
        self.sum_seconds += seconds * count


class Sample(msgspec.Struct, frozen=True):
    """One figure of a family, or one histogram, with the labels that tell it from the others."""

    value: float | Histogram
    labels: Mapping[str, str] = {}


class Family(msgspec.Struct, frozen=True):
    """Figures of one meaning.

    Attributes:
        name: its name in Prometheus, which ends in the unit, or in `_total` if it is a counter.
        kind: whether the figure only grows, goes up and down, or is a histogram.
        help: what it means.
        samples: the figures; a family without any is left out.
    """

    name: str
    kind: Kind
    help: str
    samples: Sequence[Sample]


def single(name: str, kind: Kind, help_text: str, value: float | Histogram) -> Family:
    """Return a family of one figure."""
    return Family(name, kind, help_text, (Sample(value),))


def by_label(
    name: str, kind: Kind, help_text: str, label: str, values: Iterable[tuple[str, float]]
) -> Family:
    """Return a family whose figures differ in one label."""
    samples = tuple(Sample(value, {label: key}) for key, value in values)
    return Family(name, kind, help_text, samples)
