"""Reads the last lines of a task that has failed a deployment."""

from __future__ import annotations

from http import HTTPStatus

from cli.connection.transport import quoted
from cli.errors import DaemonError
from cli.output.logstream import FrameReader
from cli.program import Console
from proto.text import lines_of, printable

LINES_MAX = 20
_LINE_CHARACTERS_MAX = 1_000


def read_last_lines(console: Console, service: str, task_id: str) -> list[str]:
    """Return them under a heading, or why they are missing; nothing if the task wrote none."""
    query = {"stdout": "1", "stderr": "1", "task": task_id, "tail": str(LINES_MAX)}
    reader, data = FrameReader(), b""
    try:
        for chunk in console.engine.stream("GET", f"/services/{quoted(service)}/logs", query):
            data += b"".join(text for _, text in reader.feed(chunk))
    except DaemonError as error:
        is_absent = error.is_not_found or error.status == HTTPStatus.FORBIDDEN
        return [] if is_absent else [f"The log of {service} cannot be read: {error.message}"]
    lines = lines_of(data.decode(errors="replace").rstrip())[-LINES_MAX:] if data.strip() else []
    if not lines:
        return [f"The log of {service} cannot be read: {reader.problem}"] if reader.problem else []
    shown = (f"  {printable(line.expandtabs(), _LINE_CHARACTERS_MAX)}" for line in lines)
    return [f"Last lines of {service}:", *shown]
