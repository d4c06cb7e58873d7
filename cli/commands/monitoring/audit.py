"""The command `swarm audit`."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any

from cli.errors import CommandError
from cli.formats.audit import FIELDS, HEADER, audit_line
from cli.output.jsonstream import MessageReader
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.durations import since_to_instant


def _audit(console: Console, flags: Flags, _arguments: list[str]) -> None:
    form, follows = _format_of(flags), flags.is_on("follow")
    needs_header, is_complete, is_current = not form, True, False
    for message in _messages(console, flags):
        if needs_header:
            console.line(HEADER)
            needs_header = False
        if "Warning" in message:
            console.flush()
            console.warn(message["Warning"])
            is_complete = False
        elif "Note" in message:
            console.flush()
            console.warn(message["Note"])
        elif "Time" in message:
            _print(console, {**FIELDS, **message}, form)
        is_current |= "IsCurrent" in message
        if is_current:
            console.flush()
    if follows or not is_current:
        raise CommandError("the daemon closed the audit stream; resume with --since")
    if not is_complete:
        raise CommandError("the audit log is incomplete; run `swarm doctor` to find the cause")


def _format_of(flags: Flags) -> str:
    """Return "" for the table, "json", or a template. A stream has no table of its own columns."""
    form = flags.text("format").removeprefix("table").lstrip(" ").replace(r"\t", "\t")
    if form not in {"", "json"} and "{{" not in form:
        raise CommandError('invalid --format: use "table", "json" or a template like "{{.User}}"')
    return form


def _messages(console: Console, flags: Flags) -> Iterator[dict[str, Any]]:
    query = {
        "since": since_to_instant(flags.text("since"), console.now) or None,
        "user": flags.text("user") or None,
        "follow": "1" if flags.is_on("follow") else None,
    }
    path = "/audit/v1/node" if flags.is_on("node") else "/audit/v1"
    reader = MessageReader()
    for data in console.engine.stream("GET", path, query):
        yield from reader.feed(data)


def _print(console: Console, record: Mapping[str, Any], form: str) -> None:
    if form == "json":
        console.line(json.dumps(record, separators=(",", ":")))
    elif form:
        from cli.output.views import inspect  # noqa: PLC0415 -- only with a template

        console.write(inspect([record], form, {}))
    else:
        console.line(audit_line(record))


AUDIT = Spec(
    _audit,
    (
        Flag("follow", "", "Keep printing new records", "f"),
        Flag("format", "string", 'Output format: "table", "json" or a Go template'),
        Flag("node", "", "Show only this node's log"),
        Flag("since", "string", "Show records after a timestamp or a relative time, such as 48h"),
        Flag("user", "string", "Show only the records of this user or client", "u"),
    ),
    "[OPTIONS]",
)
