"""Draws a history as charts of one line each. Pure; times are in the machine's time zone."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from cli.stats.rows import format_percent, format_rate
from gotext.durations import format_local, parse_instant
from gotext.units import binary_size
from proto.text import printable

Object = Mapping[str, Any]

_BARS = "▁▂▃▄▅▆▇█"
_LABEL_WIDTH = 9
_VALUE_WIDTH = 9
_COLUMNS_MIN, _COLUMNS_MAX = 11, 120


class _Chart(NamedTuple):
    """A field of the points. A full bar is `top`, or without one the largest value."""

    label: str
    field: str
    format: Callable[[float], str]
    top: float = 0.0
    peak_field: str = ""


class Event(NamedTuple):
    """A deployment (`D`) or an alert (`!`), which lasts until `end`."""

    time: float
    end: float
    mark: str
    text: str


def _choose_charts(capacity: Object | None) -> list[_Chart]:
    memory = _Chart("Memory", "MemoryBytes", binary_size, peak_field="PeakMemoryBytes")
    charts = [_Chart("CPU", "CPUs", format_percent), memory]
    if capacity:
        cpus = capacity["CPUs"]
        charts = [
            _Chart("CPU", "CPUs", lambda value: format_percent(value, cpus), cpus),
            memory._replace(top=capacity["MemoryBytes"]),
            _Chart("Disk", "DiskBytes", binary_size, capacity["DiskBytes"]),
        ]
    rates = {"Read": "Read", "Written": "Write", "Received": "Receive", "Sent": "Send"}
    return charts + [_Chart(label, f"{name}Rate", format_rate) for label, name in rates.items()]


def list_events(history: Object, alerts: Sequence[Object]) -> list[Event]:
    """Return the deployments and the alerts within a history's time, the oldest first."""
    events = [
        Event(row["Time"], row["Time"], "D", f"deployed {row['ServiceName']} ({row['Image']})")
        for row in history["Deployments"]
    ]
    for alert in alerts:
        since, end = parse_instant(alert["Since"]), parse_instant(alert["ResolvedAt"])
        if since is not None and (end is None or end >= history["Since"]):
            text = alert["Summary"] + ("" if end is None else f" (until {format_minute(end)})")
            events.append(Event(since, history["Until"] if end is None else end, "!", text))
    return sorted(event._replace(text=printable(event.text)) for event in events)


def format_minute(time: float) -> str:
    """Write a time such as `2026-08-18 09:00`."""
    return format_local(time)[:16]


def draw_charts(history: Object, events: Sequence[Event], width: int) -> list[str]:
    """Return lines of at most `width` characters, unless that leaves no room for a chart.

    A column shows the highest of its points, and is blank if there is none.
    """
    count = min(max(width - _LABEL_WIDTH - 2 * (_VALUE_WIDTH + 1), _COLUMNS_MIN), _COLUMNS_MAX)
    since, until, points = history["Since"], history["Until"], history["Points"]

    def find_columns(begin: float, end: float) -> range:
        first, last = ((time - since) * count / (until - since) for time in (begin, end))
        start = min(max(math.floor(first), 0), count - 1)
        return range(start, min(max(math.ceil(last), start + 1), count))

    def join(label: str, middle: str, last: str = "", peak: str = "") -> str:
        values = f"{last:>{_VALUE_WIDTH}} {peak:>{_VALUE_WIDTH}}"
        return f"{label:<{_LABEL_WIDTH}}{middle:<{count}} {values}".rstrip()

    lines = [join("", _draw_axis(since, until, count), "LAST", "PEAK")]
    for chart in _choose_charts(history["Capacity"]):
        values: dict[int, float] = {}
        for point in points:
            for column in find_columns(point["Time"], point["Time"] + history["StepSeconds"]):
                values[column] = max(values.get(column, 0), point[chart.field])
        top = chart.top or max(values.values(), default=0) or 1
        bars = "".join(_draw_bar(values[i] / top) if i in values else " " for i in range(count))
        peak = max((point[chart.peak_field or chart.field] for point in points), default=0)
        texts = map(chart.format, (points[-1][chart.field], peak)) if points else ("-", "-")
        lines.append(join(chart.label, bars, *texts))
    marks = [" "] * count
    for event in sorted(events, key=lambda event: event.mark == "D"):  # An alert may be long.
        for column in find_columns(event.time, event.end):
            marks[column] = event.mark
    return [*lines, join("Events", "".join(marks))] if events else lines


def _draw_bar(share: float) -> str:
    return _BARS[min(int(share * len(_BARS)), len(_BARS) - 1)]


def _draw_axis(since: float, until: float, count: int) -> str:
    first, last = format_minute(since)[5:], format_minute(until)[5:]
    return first + last.rjust(count - len(first)) if count > 2 * len(first) else first
