"""Asks for the charts of `swarm top`. It blocks, and runs in threads."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from cli.errors import DaemonError
from cli.program import Console
from cli.stats.charts import Event, draw_charts, format_minute, list_events
from cli.stats.fetch import fetch_alerts, fetch_history, fetch_nodes
from cli.top.board import Selection
from proto.errors import SwarmError
from proto.monitoring.historypaths import SPAN_SECONDS_MAX
from proto.text import printable

SPANS = {"1h": 3600, "6h": 6 * 3600, "24h": 86_400, "7d": 7 * 86_400, "30d": SPAN_SECONDS_MAX}
HISTORY_PERIOD_SECONDS = 30.0
STATS_PERIOD_SECONDS = 10.0
SETTLE_SECONDS = 0.3
"""How long the cursor must rest: for a service's history, the manager asks all nodes."""


class Charts(NamedTuple):
    """The history of the selected service or node, if there is one, and a line about it."""

    history: Mapping[str, Any] | None = None
    events: Sequence[Event] = ()
    note: str = ""

    def draw(self, width: int) -> str:
        """Return the text for a panel of this width."""
        lines = draw_charts(self.history, self.events, width) if self.history else []
        return "\n".join([*lines, printable(self.note)] if self.note else lines)


def ask_charts(console: Console, selection: Selection, name: str, span: str) -> Charts:
    """Ask on a new connection, which is closed afterwards; an error becomes the note."""
    try:
        with contextlib.closing(console.engine) as engine:
            history = fetch_history(engine, *selection, SPANS[span])
            alerts, warnings = fetch_alerts(engine, selection.kind, name)
    except SwarmError as error:
        reason = error.reason if isinstance(error, DaemonError) else error.message
        return Charts(note=f"No history: {reason}")
    events = list_events(history, alerts)
    last = [f"{event.mark} {format_minute(event.time)} {event.text}" for event in events[-1:]]
    return Charts(history, events, next(iter([*history["Warnings"], *last, *warnings]), ""))


def ask_stats(console: Console) -> Any:
    """Return what each node uses now; nothing if that is unknown, and the charts say why."""
    try:
        with contextlib.closing(console.engine) as engine:
            return fetch_nodes(engine)
    except SwarmError:
        return []
