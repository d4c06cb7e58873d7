"""Reads what a failed task has written at its end."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cli.connection.transport import quoted
from cli.errors import DaemonError
from cli.output.logstream import FrameReader
from cli.program import Console

LINES = 5
"""How many lines are read."""


def last_lines(console: Console, task: Mapping[str, Any] | None) -> list[str]:
    """Return the last output of a task, which may have been removed with its container.

    There is none either if the service's log driver keeps none that could be read.
    """
    if task is None or (task["Spec"].get("ContainerSpec") or {}).get("TTY"):
        return []
    reader = FrameReader()
    query = {"stdout": "1", "stderr": "1", "tail": str(LINES)}
    try:
        stream = console.engine.stream("GET", f"/tasks/{quoted(task['ID'])}/logs", query)
        return [
            message.decode(errors="replace").rstrip("\n")
            for data in stream
            for _, message in reader.feed(data)
        ]
    except DaemonError:
        return []
