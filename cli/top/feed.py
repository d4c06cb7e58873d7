"""Asks the daemon for what `swarm top` shows. All of it blocks, and runs in threads."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import NamedTuple, override

from cli.connection.transport import DuplexStream, filters
from cli.output.logstream import FrameReader, parse_line
from cli.program import Console
from cli.top.board import Answers, Questions, Selection
from proto.errors import SwarmError
from proto.routing.proxywire import ROUTES_PATH
from proto.text import printable

LINES_MAX = 1_000
"""The lines of a log that are kept: what comes faster than a screen shows is passed over."""

LINE_CHARACTERS_MAX = 1_000
TAIL_LINES = "100"


class QuietConsole(Console):
    """A connection of a program that has the whole screen: nothing else may write to it."""

    warning = ""

    @override
    def warn(self, text: str) -> None:
        """Keep a warning for the program."""
        self.warning = text


class TaskLine(NamedTuple):
    """A line of a log, and the ID of the task that wrote it; "" if nobody knows."""

    task: str
    text: str


def ask(console: QuietConsole, questions: Questions, routed: Sequence[str] = ()) -> Answers:
    """Ask the daemon on a new connection, which is closed afterwards.

    `routed` are the IDs of the services whose routes are wanted too.

    Raises:
        SwarmError: a request was refused or got no answer.
    """
    try:
        return _ask(console, questions, routed)
    finally:
        console.engine.close()


def _ask(console: QuietConsole, questions: Questions, routed: Sequence[str]) -> Answers:
    get, services = console.engine.get, questions.services
    # Where nothing else is asked, this tells whether the daemon is there. The wait for one that is
    # starting is none of its work.
    get("/version")
    begin = console.monotonic
    wanted = {"status": "true", "filters": filters({"id": services or ()})}
    found = get("/services", wanted) if services is None or services else None
    nodes = get("/nodes") if questions.nodes else None
    kind, identifier = questions.tasks
    tasks = get("/tasks", {"filters": filters({kind: [identifier]})}) if kind else ()
    has_routes = routed and not console.warning
    routes = console.engine.get(ROUTES_PATH, {"service": ",".join(routed)}) if has_routes else ()
    return Answers(found, nodes, tasks, console.warning, console.monotonic - begin, routes)


def open_log(console: Console, target: Selection) -> DuplexStream:
    """Begin to follow the log of a service or of a task; errors as for `Engine.follow`."""
    query = {"stdout": "1", "stderr": "1", "follow": "1", "details": "1", "tail": TAIL_LINES}
    return console.engine.follow(f"/{target.kind}s/{target.id}/logs", query)


def read_log(stream: DuplexStream, lines: deque[TaskLine], *, is_raw: bool) -> None:
    """Add the lines of a log to `lines` until it ends or the stream is cut.

    Args:
        stream: the log.
        lines: where the screen takes them from; it forgets the oldest.
        is_raw: whether the task has a terminal, so that nobody says where a message begins.
    """
    reader = FrameReader()
    try:
        while data := stream.read():
            if is_raw:
                lines.extend(TaskLine("", text) for text in _texts(data))
                continue
            for _, message in reader.feed(data):
                line = parse_line(message, with_timestamp=False)
                lines.extend(TaskLine(line.origin.task, text) for text in _texts(line.text))
            if reader.problem:
                lines.append(TaskLine("", printable(f"log stream ended: {reader.problem}")))
                return
    except SwarmError as error:
        lines.append(TaskLine("", printable(f"log stream ended: {error.message}")))


def _texts(data: bytes) -> list[str]:
    lines = data.decode(errors="replace").rstrip("\r\n").split("\n")
    return [printable(line.rstrip("\r"), LINE_CHARACTERS_MAX) for line in lines]
