"""The command `swarm events`."""

from __future__ import annotations

import sys

from cli.commands import common
from cli.formats.event import event_line
from cli.output.jsonstream import MessageReader
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.durations import since_to_instant


def _events(console: Console, flags: Flags, _arguments: list[str]) -> None:
    query = {
        "since": since_to_instant(flags.text("since"), console.now) or None,
        "until": since_to_instant(flags.text("until"), console.now) or None,
        "filters": common.filters_of(flags),
    }
    form = flags.text("format")
    reader = MessageReader()
    for data in console.engine.stream("GET", "/events", query):
        for event in reader.feed(data):
            if form:
                from cli.output.views import inspect  # noqa: PLC0415 -- only with --format

                console.write(inspect([event], form if form != "json" else "{{json .}}", {}))
            else:
                console.line(event_line(event))
            # Show it before waiting for the next one.
            sys.stdout.flush()


EVENTS = Spec(
    _events,
    (
        common.FILTER,
        Flag("format", "string", common.FORMAT_HELP),
        Flag("since", "string", "Show all events created since timestamp"),
        Flag("until", "string", "Stream events until this timestamp"),
    ),
    "[OPTIONS]",
)
