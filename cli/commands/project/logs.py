"""The command `swarm logs`."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterable, Iterator, Mapping
from http import HTTPStatus
from queue import Queue
from typing import Any

from cli.commands import habits
from cli.commands.common import ENV_FILE
from cli.commands.project.locating import FILE, NAME, Project, open_project
from cli.commands.services.logs import LOGS as SERVICE_LOGS
from cli.commands.services.logs import list_logged, read_query
from cli.connection.transport import Engine, quoted
from cli.errors import CommandError, DaemonError
from cli.output.logstream import FrameReader, LogLine, parse_line
from cli.parsing.flags import Flag, Flags, unsigned
from cli.plans.projects import is_stopped
from cli.program import Console, Spec
from proto.errors import SwarmError

_SHARED_FLAGS = frozenset({"all", "follow", "grep", "since", "tail", "timestamps", "until"})
_QUEUED_MAX = 16
"""How many parts of streams may wait for a slow reader of the output."""


type _Query = Mapping[str, str | None]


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
    names = {service["Spec"]["Name"]: short for short, service in services.items()}
    # Only a search, which an empty pattern is too, sorts the lines of several tasks.
    query |= {"grep": query["grep"] or "", "details": "1", "per_service": "1"}
    width = max(map(len, services)) + len("-1")
    has_failed, has_times, slot = False, flags.is_on("timestamps"), flags.get("index")
    for item in _read_project(console, project, services, query):
        if isinstance(item, SwarmError):
            console.warn(item.message)
            has_failed = True
            continue
        for line in item:
            name = names.get(line.origin.service_name)
            if name is None or (slot and str(line.origin.slot) != str(slot)):
                continue
            name += f"-{line.origin.slot}" if line.origin.slot else ""
            prefix = b"" if flags.is_on("no-log-prefix") else f"{name:{width}}  | ".encode()
            text = line.text.removesuffix(b"\n").removesuffix(b"\r")
            sys.stdout.buffer.write(prefix + line.timestamp + b" " * has_times + text + b"\n")
        sys.stdout.buffer.flush()
    if has_failed:
        raise CommandError("")


def _read_project(
    console: Console, project: Project, services: Mapping[str, Any], query: _Query
) -> Iterator[list[LogLine] | SwarmError]:
    """Yield the lines of some services, from one search if the user may read the whole stack."""
    named = () if services == project.services else services.values()
    chosen = "".join(f"&service={quoted(service['Spec']['Name'])}" for service in named)
    try:
        yield from _read(console.engine, f"/stacks/v1/{quoted(project.stack)}/logs", query, chosen)
    except DaemonError as error:
        if error.status not in {HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND}:
            raise
    else:
        return
    streams = {
        name: _read(console.again().engine, f"/services/{quoted(service['ID'])}/logs", query)
        for name, service in services.items()
    }
    # Without --follow each stream ends, so one service can come after the other.
    for group in [streams] if query["follow"] else [{k: v} for k, v in streams.items()]:
        yield from _merge(group)


def _read(engine: Engine, path: str, query: _Query, more: str = "") -> Iterator[list[LogLine]]:
    reader, has_times = FrameReader(), bool(query["timestamps"])
    for data in engine.stream("GET", path, query, more_query=more, reuse=True):
        yield [parse_line(text, with_timestamp=has_times) for _, text in reader.feed(data)]
        if reader.problem:
            raise CommandError(f"error from daemon in stream: {reader.problem}")


def _merge(streams: Mapping[str, Iterator[list[LogLine]]]) -> Iterator[list[LogLine] | SwarmError]:
    """Yield the lines of some services as they arrive, and the errors that end their streams."""
    queue: Queue[list[LogLine] | Exception | None] = Queue(_QUEUED_MAX)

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


LOGS = Spec(
    _logs,
    (
        *(NAME, FILE._replace(short=""), ENV_FILE),
        *(f for f in SERVICE_LOGS.flags if f.name in _SHARED_FLAGS),
        Flag("index", "uint", "Only show the tasks of this slot", "", unsigned),
        Flag("no-log-prefix", "", "Do not print the service's name before each line"),
    ),
    "[OPTIONS] [SERVICE...]",
    most=None,
    habits=habits.LOGS,
)
