"""The routes /services/{id}/logs, /tasks/{id}/logs and /containers/{id}/logs: output of tasks.

With `details`, each line begins with its task, node and service; `docker service logs` makes its
prefix from that. With `follow`, the output of a service includes that of tasks that are created
later. With `removed`, `task` or `grep`, a request for a service or stack is a search, which
`engine.keptlogs` runs.
"""

from __future__ import annotations

import functools
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence

import msgspec
import structlog
from aiohttp import web

from engine.fairness.tasklogs import read_task_logs
from engine.gate.policy import Resource
from engine.gate.route import Consistency, Doc, Place, Route
from engine.http.requests import STREAMS, backend_of, container_backend_of, flag
from engine.http.transport.frames import MULTIPLEXED_TYPE, RAW_TYPE, details_of, frame, log_line
from engine.interfaces.backend import ContainerBackend
from engine.routes.containers.containers import CONTAINER, found_container
from engine.routes.services.services import SERVICE
from engine.routes.services.stacks import STACK
from engine.routes.services.tasks import TASK
from gotext.timestamps import parse_moment
from manager.store.watch import Created, Deleted, Resync
from proto.errors import InvalidError, NotFoundError, NotImplementedYetError, SwarmError
from proto.ids import ServiceID, TaskID
from proto.objects import Service, Task
from proto.objects.notes import INT64_MAX
from proto.sessions.logs import LogOptions, LogRecord
from proto.system.waiting import closing, merge, merge_batches
from proto.text import printable, whole_number
from worker.runtime.api import NO_LOG

# ruff: noqa: PLC0415 -- The code for searches is loaded with the first one.

Lines = AsyncIterator[tuple[Task | None, LogRecord]]
"""Lines of output, each with its task, or None if it comes from a single container."""

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


def _read_moment(request: web.Request, name: str) -> int:
    """Other nodes take times of 64 bits."""
    return max(-INT64_MAX, min(parse_moment(request.query.get(name, ""), name), INT64_MAX))


def options_of(request: web.Request) -> LogOptions:
    """Read the parameters that say which lines are wanted.

    Raises:
        InvalidError: neither stdout nor stderr was chosen, or a number or time is not valid.
    """
    stdout, stderr = flag(request, "stdout"), flag(request, "stderr")
    if not (stdout or stderr):
        raise InvalidError("Bad parameters: you must choose at least one stream")
    tail = request.query.get("tail", "all")
    line_count = -1 if tail in {"", "all"} else whole_number(tail)
    if line_count is None:
        raise InvalidError(f'invalid value {tail!r} for tail: use a number of lines or "all"')
    return LogOptions(
        follow=flag(request, "follow"),
        tail=line_count,
        since_ns=_read_moment(request, "since"),
        until_ns=_read_moment(request, "until"),
        stdout=stdout,
        stderr=stderr,
    )


def _has_removed(request: web.Request) -> bool:
    return flag(request, "removed") or bool(request.query.get("task"))


def _is_search(request: web.Request) -> bool:
    return _has_removed(request) or "grep" in request.query


async def _lookup_service(request: web.Request, reference: str) -> Resource:
    """The logs of a removed service stay in the collection that it had."""
    if _has_removed(request):
        from engine.keptlogs.scope import describe_removed, find_service

        if find_service(request, reference) is None:
            return await describe_removed(request)
    assert SERVICE.lookup is not None
    return await SERVICE.lookup(request, reference)


async def _search(request: web.Request, service: str = "", stack: str = "") -> web.StreamResponse:
    from engine.fairness.matching import match_lines
    from engine.keptlogs.scope import find_removed, find_scope, find_service
    from engine.keptlogs.search import Search

    options = msgspec.structs.replace(options_of(request), grep=request.query.get("grep", ""))
    if service and _has_removed(request) and find_service(request, service) is None:
        scope = await find_removed(request)
    else:
        service = service and backend_of(request).control().services.get(service).id
        scope = await find_scope(
            request, service=service, stack=stack, has_removed=_has_removed(request)
        )
    if names := request.query.getall("service", ()):
        scope = scope.narrow(set(names))
    await match_lines(request, options.grep, [])  # This checks the pattern.
    search = Search(request, scope, options, has_removed=_has_removed(request))

    async def read() -> Lines:
        async with closing(search.run()) as found:
            async for line in found:
                yield line
        if not options.follow or not scope.services:
            search.check_complete()
            return
        for line in search.note_problems():
            yield line
        later = None
        if not search.task_id:
            later = _later_tasks(
                container_backend_of(request),
                {row.id for row in scope.services},
                [task.id for task in search.tasks],
                functools.partial(search.read, options=msgspec.structs.replace(options, tail=-1)),
            )
        async with closing(merge_batches(search.follow(), later)) as batches:
            async for batch in batches:
                for i in await match_lines(request, options.grep, [new.data for _, new in batch]):
                    yield batch[i]

    return await _send(request, read(), has_terminal=False)


async def of_service(request: web.Request) -> web.StreamResponse:
    """Stream the output of a service's tasks."""
    if _is_search(request):
        return await _search(request, service=request.match_info["id"])
    service = backend_of(request).control().services.get(request.match_info["id"])
    lines = _of_services(request, {service.id})
    return await _send(request, lines, has_terminal=service.spec.task.container.tty)


async def of_stack(request: web.Request) -> web.StreamResponse:
    """Stream the output of the services that a stack has now, over one connection."""
    name, view = request.match_info["name"], backend_of(request).control().view()
    service_ids = {row.id for row in view.services.find("stack", name) if view.shows(row)}
    if not service_ids and not _has_removed(request):
        raise NotFoundError("stack", name, f"No such stack: {printable(name, 256)}")
    if _is_search(request):
        return await _search(request, stack=name)
    return await _send(request, _of_services(request, service_ids), has_terminal=False)


def _of_services(request: web.Request, service_ids: set[ServiceID]) -> Lines:
    backend, options = container_backend_of(request), options_of(request)
    tasks = backend.control().tasks
    ids = [task.id for service_id in service_ids for task in tasks.of(service_id)]
    lines: Lines = read_task_logs(request, sorted(ids), options)
    if not options.follow:
        return lines
    later = msgspec.structs.replace(options, tail=-1)
    return merge(
        [lines],
        _later_tasks(backend, service_ids, ids, lambda key: read_task_logs(request, (key,), later)),
    )


async def of_task(request: web.Request) -> web.StreamResponse:
    """Stream the output of one task."""
    backend = container_backend_of(request)
    control = backend.control()
    task = control.tasks.get(request.match_info["id"])
    lines = read_task_logs(request, (task.id,), options_of(request))
    spec = control.tasks.spec_of(task)
    return await _send(request, lines, has_terminal=spec.task.container.tty)


async def of_container(request: web.Request) -> web.StreamResponse:
    """Stream the output of a container of this node, which need not be a manager."""
    backend = container_backend_of(request)
    container = found_container(backend, request.match_info["name"])
    options = options_of(request)
    config = backend.container_config(container.id)
    asked = "" if container.spec is None else container.spec.host.log_driver
    if (asked if config is None else config.log.driver) == "none":
        raise NotImplementedYetError(NO_LOG)

    async def lines() -> Lines:
        async with closing(backend.container_logs(container, options)) as records:
            async for record in records:
                yield None, record

    return await _send(request, lines(), has_terminal=container.has_terminal)


async def _later_tasks(
    backend: ContainerBackend,
    service_ids: set[ServiceID],
    known: Sequence[TaskID],
    read: Callable[[TaskID], Lines],
) -> AsyncGenerator[Lines]:
    """Yield the output of each task that services get from now on, until they are removed."""
    seen = set(known)
    async with backend.watch(Task, Service) as watch:
        # These tasks were created after the caller had listed the tasks, and before the watch
        # began.
        tasks = [task for task in watch.view.tasks if task.service_id in service_ids]
        while True:
            for task in tasks:
                if task.id not in seen:
                    seen.add(task.id)
                    yield read(task.id)
            try:
                events = await anext(watch)
            except StopAsyncIteration:
                return
            tasks = []
            for event in events:
                match event:
                    case Created(new=Task() as task) if task.service_id in service_ids:
                        tasks.append(task)
                    case Deleted(old=Service() as service) if service.id in service_ids:
                        service_ids = service_ids - {service.id}
                        if not service_ids:
                            return
                    case Resync(view=view):
                        tasks += [t for t in view.tasks if t.service_id in service_ids]
                    case _:
                        pass


async def _send(request: web.Request, lines: Lines, *, has_terminal: bool) -> web.StreamResponse:
    is_multiplexed = not has_terminal
    response = web.StreamResponse()
    response.content_type = MULTIPLEXED_TYPE if is_multiplexed else RAW_TYPE
    chunks = _rendered(
        lines,
        timestamps=flag(request, "timestamps"),
        with_details=flag(request, "details"),
        is_multiplexed=is_multiplexed,
    )
    return await request.app[STREAMS].send(request, response, chunks)


async def _rendered(
    lines: Lines, *, timestamps: bool, with_details: bool, is_multiplexed: bool
) -> AsyncGenerator[bytes]:
    try:
        async with closing(lines):
            async for task, record in lines:
                yield log_line(
                    record,
                    timestamps=timestamps,
                    details=_details(task, record) if with_details else None,
                    is_multiplexed=is_multiplexed,
                )
    except SwarmError as error:
        # The response has begun, so the error can only be sent in the stream for the system's
        # errors.
        log.warning("log_stream_failed", error=error.message)
        text = f"the logs are incomplete: {error.message}\n".encode()
        yield frame("systemerr", text) if is_multiplexed else text


def _details(task: Task | None, record: LogRecord) -> bytes:
    """Return the details of a line: its origin, and those of the log driver's options."""
    if task is None:
        return details_of(dict(record.details))
    return _encoded_details(task.node_id, task.service_id, task.id, record.details)


@functools.lru_cache(maxsize=1024)
def _encoded_details(
    node_id: str, service_id: str, task_id: str, more: tuple[tuple[str, str], ...]
) -> bytes:
    """Encode the details, with a cache, as they are the same for all lines of a task."""
    return details_of(
        {
            **dict(more),
            "com.docker.swarm.node.id": node_id,
            "com.docker.swarm.service.id": service_id,
            "com.docker.swarm.task.id": task_id,
        }
    )


ROUTES = (
    Route(
        "GET",
        "/services/{id}/logs",
        of_service,
        "service.logs",
        msgspec.structs.replace(SERVICE, lookup=_lookup_service),
        consistency=Consistency.STRICT,
        is_audited=True,
        is_stream=True,
    ),
    Route(
        "GET",
        "/stacks/v1/{name}/logs",
        of_stack,
        "service.logs",
        STACK,
        consistency=Consistency.STRICT,
        is_audited=True,
        doc=Doc(
            "Stream the logs of a stack's services; it takes the parameters of a service's logs.",
            query={
                "service": "Limits a search to the service with this name; may be repeated.",
                "per_service": "With 1, a search counts `tail` for each service.",
            },
            response=MULTIPLEXED_TYPE,
        ),
        is_stream=True,
    ),
    Route(
        "GET",
        "/tasks/{id}/logs",
        of_task,
        "task.logs",
        TASK,
        consistency=Consistency.STRICT,
        is_audited=True,
        is_stream=True,
    ),
    Route(
        "GET",
        "/containers/{name:.+}/logs",
        of_container,
        "container.logs",
        CONTAINER,
        place=Place.TASK_NODE,
        reaches_nodes=True,
        is_audited=True,
        is_stream=True,
    ),
)
