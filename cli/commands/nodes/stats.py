"""The command `swarm node stats`."""

from __future__ import annotations

import json
import shutil

from cli.commands import common
from cli.connection.transport import quoted
from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.stats.charts import draw_charts, format_minute, list_events
from cli.stats.fetch import fetch_alerts, fetch_history, fetch_nodes
from cli.stats.rows import NODES, SERVICES, format_node, format_service
from proto.errors import InvalidError
from proto.monitoring.historypaths import SPAN_SECONDS_DEFAULT, SPAN_SECONDS_MAX
from proto.parsing.units.durations import parse_seconds
from proto.text import printable_json

EVENTS_MAX = 10
"""How many deployments and alerts are listed below the charts."""


def _parse_span(text: str) -> int:
    seconds = int(parse_seconds(text))
    if not 0 < seconds <= SPAN_SECONDS_MAX:
        raise InvalidError("the history reaches from 1s to 30d")
    return seconds


def _show_node(console: Console, flags: Flags, reference: str) -> None:
    if flags.text("format") not in {"", "json"}:
        raise CommandError("the history of a node has only --format json")
    seconds = flags.get("since", SPAN_SECONDS_DEFAULT)
    node = console.engine.get(f"/nodes/{quoted(common.own_node(console, reference))}")
    history = fetch_history(console.engine, "node", node["ID"], seconds, with_services=True)
    if flags.text("format"):
        console.line(printable_json(json.dumps(history, ensure_ascii=False)))
        return
    name = node["Spec"].get("Name") or node["Description"]["Hostname"]
    alerts, warnings = fetch_alerts(console.engine, "node", name)
    events = list_events(history, alerts)
    for line in draw_charts(history, events, shutil.get_terminal_size((100, 24)).columns - 1):
        console.line(line)
    if events:
        console.line()
    if len(events) > EVENTS_MAX:
        console.line(f"({len(events) - EVENTS_MAX} earlier events)")
    for event in events[-EVENTS_MAX:]:
        console.line(f"{event.mark} {format_minute(event.time)}  {event.text}")
    if history["Services"]:
        console.line()
        common.show(console, flags, SERVICES, [*map(format_service, history["Services"])])
    for warning in (*history["Warnings"], *warnings):
        console.warn(f"WARNING: {warning}")


def _stats(console: Console, flags: Flags, arguments: list[str]) -> None:
    if arguments:
        _show_node(console, flags, arguments[0])
    elif "since" in flags:
        raise CommandError("--since needs a node: swarm node stats NODE --since DURATION")
    else:
        common.show(console, flags, NODES, [*map(format_node, fetch_nodes(console.engine))])


_SINCE = Flag(
    "since", "duration", "How far back to go, such as 6h or 30d (default 1h)", parse=_parse_span
)
STATS = Spec(_stats, (common.FORMAT, _SINCE), "[OPTIONS] [NODE]", most=1)
