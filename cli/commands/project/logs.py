"""The command `swarm logs`."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterable, Iterator, Mapping
from functools import cache, partial
from queue import Queue
from typing import Any, NamedTuple

from cli.commands.project.locating import ENV_FILE, FILE, NAME, Project, open_project
from cli.commands.services.logs import LOGS as SERVICE_LOGS
from cli.commands.services.logs import list_logged, read_query
from cli.connection.transport import Engine, quoted
from cli.errors import CommandError, DaemonError
from cli.output.logstream import FRAME_BYTES_MAX, FrameReader, parse_line
from cli.parsing.flags import Flag, Flags
from cli.plans.projects import is_stopped
from cli.program import Console, Spec
from proto.errors import SwarmError

_SHARED_FLAGS = frozenset({"all", "follow", "grep", "since", "tail", "timestamps", "until"})
_QUEUED_MAX = 16
"""How many parts of streams may wait for a slow reader of the output."""


class _Line(NamedTuple):
    """A line of a service, by its short name. A service with a terminal tells no task."""

    service: str
    task: str
    slot: int | None
    text: bytes


def _add_removed(project: Project, logged: Iterable[Any]) -> Project:
    """Add the services that are gone but have logs. Their names stand for their IDs."""
    present = {service["Spec"]["Name"] for service in project.services.values()}
    names = {task["ServiceName"] for task in logged} - present
    removed = {
        name.removeprefix(f"{project.stack}_"): {"ID": name, "Spec": {"Name": name}}
        for name in names
    }
    return project._replace(services=dict(sorted((removed | project.services).items())))


def _logs(console: Console, flags: Flags, arguments: list[str]) -> None:
    project, query = open_project(console, flags), read_query(console, flags)
    is_search = flags.is_on("all") or query["since"] or query["until"] or query["grep"]
    # The tasks of a stopped service are removed, but Compose would still show their output.
    chosen = project.select(arguments).values() if project.services and not is_search else ()
    if is_search or not project.services or any(map(is_stopped, chosen)):
        logged = list_logged(console, {"stack": project.stack})
        project, query["removed"] = _add_removed(project, logged), "1"
    services = project.select(arguments)
    streams = {
        name: _read(console.again().engine, name, service, query)
        for name, service in services.items()
    }
    width = max(map(len, services)) + len("-1")
    find_prefix = cache(partial(_find_prefix, console, width))
    has_failed = False
    # Without --follow each stream ends, so one service can come after the other.
    for group in [streams] if flags.is_on("follow") else [{k: v} for k, v in streams.items()]:
        for item in _merge(group):
            if isinstance(item, SwarmError):
                console.warn(item.message)
                has_failed = True
                continue
            for line in item:
                prefix = b"" if flags.is_on("no-log-prefix") else find_prefix(*line[:3])
                sys.stdout.buffer.write(prefix + line.text.removesuffix(b"\n") + b"\n")
            sys.stdout.buffer.flush()
    if has_failed:
        raise CommandError("")


def _read(
    engine: Engine, name: str, service: Any, query: Mapping[str, str | None]
) -> Iterator[list[_Line]]:
    path = f"/services/{quoted(service['ID'])}/logs"
    container = service["Spec"].get("TaskTemplate", {}).get("ContainerSpec") or {}
    if container.get("TTY") and "removed" not in query:
        rest = b""
        for data in engine.stream("GET", path, query):
            *texts, rest = (rest + data).split(b"\n")
            if len(rest) > FRAME_BYTES_MAX:
                texts, rest = [*texts, rest], b""
            yield [_Line(name, "", 0, text.removesuffix(b"\r")) for text in texts]
        yield [_Line(name, "", 0, rest)] if rest else []
        return
    reader, has_times = FrameReader(), bool(query["timestamps"])
    for data in engine.stream("GET", path, {**query, "details": "1"}):
        lines = [parse_line(text, with_timestamp=has_times) for _, text in reader.feed(data)]
        yield [
            _Line(
                name,
                line.origin.task,
                line.origin.slot,
                line.timestamp + b" " * has_times + line.text,
            )
            for line in lines
        ]
        if reader.problem:
            raise CommandError(f"error from daemon in stream: {reader.problem}")


def _merge(streams: Mapping[str, Iterator[list[_Line]]]) -> Iterator[list[_Line] | SwarmError]:
    """Yield the lines of some services as they arrive, and the errors that end their streams."""
    queue: Queue[list[_Line] | Exception | None] = Queue(_QUEUED_MAX)

    def pump(name: str) -> None:
        try:
            for lines in streams[name]:
                queue.put(lines)
        except SwarmError as error:
            queue.put(CommandError(f"service {name}: {error.message}"))
        except Exception as error:  # noqa: BLE001 -- the main thread raises it
            queue.put(error)
        queue.put(None)

    for name in streams:
        threading.Thread(target=pump, args=(name,), daemon=True).start()
    for _ in streams:
        while (item := queue.get()) is not None:
            if not isinstance(item, list | SwarmError):
                raise item
            yield item


def _find_prefix(console: Console, width: int, service: str, task: str, slot: int | None) -> bytes:
    """Return a prefix such as `web-1  | `, without a number for a task that has no slot."""
    try:
        if slot is None:
            slot = console.engine.get(f"/tasks/{quoted(task)}").get("Slot")
    except DaemonError as error:
        if not error.is_not_found:
            raise
        slot = 0  # The task was removed after it had written the line.
    name = f"{service}-{slot}" if slot else service
    return f"{name:{width}}  | ".encode()


LOGS = Spec(
    _logs,
    (
        *(NAME, FILE._replace(short=""), ENV_FILE),
        *(f for f in SERVICE_LOGS.flags if f.name in _SHARED_FLAGS),
        Flag("no-color", "", "Print no colours (always done)"),
        Flag("no-log-prefix", "", "Do not print the service's name before each line"),
    ),
    "[OPTIONS] [SERVICE...]",
    most=None,
)
