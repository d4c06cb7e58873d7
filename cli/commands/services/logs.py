"""The command `swarm service logs`."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from typing import Any

from cli.commands import common
from cli.connection.transport import quoted
from cli.errors import CommandError, DaemonError
from cli.output.logstream import FrameReader, Origin, format_line, parse_line, task_prefix
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from gotext.durations import since_to_instant


class _UnknownTargetError(CommandError):
    """Neither a service nor a task has the name."""


def read_query(console: Console, flags: Flags) -> dict[str, str | None]:
    """Return the parameters for the flags that all commands for logs have."""
    try:
        flags.text("grep").encode()
    except UnicodeEncodeError:
        raise CommandError("invalid pattern for --grep: it is not UTF-8") from None
    return {
        "stdout": "1",
        "stderr": "1",
        "tail": flags.get("tail", "all"),
        "since": since_to_instant(flags.text("since"), console.now) or None,
        "until": since_to_instant(flags.text("until"), console.now, "until") or None,
        "grep": flags.text("grep") or None,
        "timestamps": "1" if flags.is_on("timestamps") else None,
        "follow": "1" if flags.is_on("follow") else None,
    }


def list_logged(console: Console, query: Mapping[str, str]) -> list[Any]:
    """Return the newest task with a log of each service."""
    return list(console.engine.get("/logs/v1/tasks", {**query, "limit": "1"})["Tasks"])


def _find_search(console: Console, flags: Flags, reference: str) -> tuple[str, dict[str, str], int]:
    """Return the path of a search, its further parameters, and the digits of its slots."""
    logged = list_logged(console, {"service": reference})
    query = {"removed": "1"} if flags.is_on("all") else {}
    try:
        path, _, padding = _target(console, reference)
    except _UnknownTargetError:
        if not (logged and query):
            raise
        return f"/services/{quoted(reference)}/logs", query, 1
    if path.startswith("/services/"):
        return path, query, padding
    task = console.engine.get(path.removesuffix("/logs"))
    return f"/services/{task['ServiceID']}/logs", {"task": task["ID"]}, padding


def _logs(console: Console, flags: Flags, arguments: list[str]) -> None:
    query, raw, is_tty = read_query(console, flags), flags.is_on("raw"), False
    # The details of a message say which task wrote it. Without --raw the output names the task.
    query["details"] = "1" if flags.is_on("details") or not raw else None
    if flags.is_on("all") or query["grep"]:
        path, more, padding = _find_search(console, flags, arguments[0])
        query |= more
    else:
        path, spec, padding = _target(console, arguments[0])
        is_tty = bool((spec.get("ContainerSpec") or {}).get("TTY"))
    if is_tty and not raw:
        raise CommandError("tty service logs only supported with --raw")
    stream = console.engine.stream("GET", path, query)
    if is_tty:
        _copy(stream)
        return
    names = _Names(console, flags, padding)
    reader = FrameReader()
    for data in stream:
        for is_error, message in reader.feed(data):
            output = sys.stderr.buffer if is_error else sys.stdout.buffer
            output.write(message if raw else names.format(message))
        # Show these messages before waiting for more.
        sys.stdout.buffer.flush()
        sys.stderr.buffer.flush()
        if reader.problem:
            raise CommandError(f"error from daemon in stream: {reader.problem}")


def _copy(stream: Iterator[bytes]) -> None:
    for data in stream:
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()


def _target(console: Console, reference: str) -> tuple[str, Any, int]:
    """Find the service or task; return its path for logs, its task spec and its slots' digits."""
    path = f"/services/{quoted(reference)}"
    try:
        service = console.engine.get(path)
    except DaemonError as error:
        if not error.is_not_found:
            raise
    else:
        replicated = (service["Spec"].get("Mode") or {}).get("Replicated") or {}
        width = len(str(replicated.get("Replicas", "")))
        return f"{path}/logs", service["Spec"]["TaskTemplate"], max(width, 1)
    path = f"/tasks/{quoted(reference)}"
    try:
        task = console.engine.get(path)
    except DaemonError as error:
        if error.is_not_found:
            raise _UnknownTargetError(f"no such task or service: {reference}") from error
        raise
    return f"{path}/logs", task["Spec"], len(str(task.get("Slot", 0)))


class _Names:
    """Formats messages. It requests the names of each service, task and node only once."""

    def __init__(self, console: Console, flags: Flags, padding: int) -> None:
        self._console = console
        self._flags = flags
        self._padding = padding
        self._prefixes: dict[Origin, str] = {}
        self._nodes: dict[str, str] | None = None
        self._services: dict[str, str] = {}

    def format(self, message: bytes) -> bytes:
        line = parse_line(message, with_timestamp=self._flags.is_on("timestamps"))
        prefix = self._prefixes.get(line.origin)
        if prefix is None:
            prefix = self._prefixes[line.origin] = self._prefix(line.origin)
        return format_line(line, prefix, with_details=self._flags.is_on("details"))

    def _prefix(self, origin: Origin) -> str:
        resolve = not self._flags.is_on("no-resolve")
        if self._nodes is None or origin.node not in self._nodes:
            self._nodes = common.node_names(self._console, resolve=resolve)
        if resolve and origin.service_name:
            self._services[origin.service] = origin.service_name
        if resolve and origin.service not in self._services:
            self._services |= common.service_names(self._console)
        return task_prefix(
            self._services.get(origin.service, origin.service),
            self._slot(origin.task) if origin.slot is None else origin.slot,
            "" if self._flags.is_on("no-task-ids") else origin.task,
            self._nodes.get(origin.node, origin.node),
            padding=self._padding,
            truncate=not self._flags.is_on("no-trunc"),
        )

    def _slot(self, task: str) -> int:
        try:
            return int(self._console.engine.get(f"/tasks/{quoted(task)}").get("Slot", 0))
        except DaemonError as error:
            if error.is_not_found:
                return 0  # The task was removed after it had written the message.
            raise


LOGS = Spec(
    _logs,
    (
        Flag("all", "", "Include removed tasks, whose logs are kept for seven days", "a"),
        Flag("details", "", "Show extra details provided to logs"),
        Flag("follow", "", "Follow log output", "f"),
        Flag("grep", "string", "Show only lines that match a regular expression"),
        Flag("no-resolve", "", "Do not map IDs to Names in output"),
        Flag("no-task-ids", "", "Do not include task IDs in output"),
        Flag("no-trunc", "", "Do not truncate output"),
        Flag("raw", "", "Do not neatly format logs"),
        Flag(
            "since",
            "string",
            'Show logs since timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" '
            "for 42 minutes)",
        ),
        Flag(
            "tail",
            "string",
            'Number of lines to show from the end of the logs (default "all")',
            "n",
        ),
        Flag("timestamps", "", "Show timestamps", "t"),
        Flag("until", "string", "Show logs before a timestamp or a relative time, as for --since"),
    ),
    "[OPTIONS] SERVICE|TASK",
    least=1,
    most=1,
)
