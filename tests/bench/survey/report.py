"""Ranks the rows of a survey."""

from typing import NamedTuple

from tests.bench.survey.runner import Cost

NOISE_SECONDS = 0.03
"""Less CPU time than this cannot be told from a daemon's background work."""


class Row(NamedTuple):
    """A step's costs on the small and on the large cluster."""

    name: str
    small: Cost
    large: Cost


def compute_growth(row, start_seconds):
    """Return by which factor the CPU time grows, without that of the client's start."""
    small, large = (
        max(cost.client - start_seconds, 0) + cost.daemons for cost in (row.small, row.large)
    )
    return large / max(small, NOISE_SECONDS / 10) if large > NOISE_SECONDS else 1.0


def format_report(rows, factor, length):
    """Return the tables, for a large cluster of `factor` times the small one."""
    start = min((row.small.client for row in rows if row.small.client > NOISE_SECONDS), default=0)
    growth = {row: compute_growth(row, start) for row in rows}
    tables = {
        "Slowest": sorted(rows, key=lambda row: -row.large.wall),
        "Most added CPU time": sorted(rows, key=lambda row: row.small.cpu - row.large.cpu),
        "Slowest requests": sorted(
            (row for row in rows if not row.large.client), key=lambda row: -row.large.wall
        ),
        "Growing faster than their input": sorted(
            (row for row in rows if growth[row] > factor), key=lambda row: -growth[row]
        ),
    }
    lines = []
    for title, ranked in tables.items():
        lines += ["", f"{title}; ms on the small and the large cluster"]
        lines.append(f"{'wall':>14}{'client CPU':>14}{'daemon CPU':>14} growth")
        for row in ranked[:length]:
            pairs = zip(row.small, row.large, strict=True)
            cells = "".join(f"{1000 * small:7.0f}{1000 * large:7.0f}" for small, large in pairs)
            lines.append(f"{cells} {growth[row]:6.1f}  {row.name}")
    return "\n".join(lines)
