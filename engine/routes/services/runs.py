"""The routes of `swarm run`: one command in a new task of a service."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from engine.consistency.attempts import Kind
from engine.gate.route import Body, Doc, Place, Route
from engine.http.requests import (
    RNG,
    STREAMS,
    asked_of,
    attempt_of,
    backend_of,
    body_bytes,
    container_backend_of,
    json_response,
    once_per_request,
)
from engine.http.terminals.runs import RunStreams
from engine.http.transport.frames import MULTIPLEXED_TYPE
from engine.http.transport.takeover import Answered, taken_over
from engine.images.trust.hooks import with_review
from engine.routes.containers.containers import ENTERED, found_container
from engine.routes.services.services import SERVICE
from proto.ids import ServiceID, TaskID, new_id
from proto.services.runwire import RUNS_PATH
from proto.text import whole_number
from proto.validation import texts
from proto.validation.fields import Field, check_fields

if TYPE_CHECKING:
    from manager.trust.review import Review
    from proto.objects import Service

_FIELDS = (
    Field("Cmd", "cmd", texts.check_argument),
    Field("Entrypoint", "entrypoint", texts.check_argument),
    Field("Env", "env", texts.check_argument),
    Field("User", "user", texts.check_line),
    Field("WorkingDir", "working_dir", texts.check_path),
)
_SIZE_MAX = (1 << 15) - 1


class _WireRunRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """What a run has in place of its service's settings."""

    cmd: tuple[str, ...] = ()
    entrypoint: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    user: str = ""
    working_dir: str = ""
    tty: bool = False
    open_stdin: bool = False


class _WireRun(msgspec.Struct, frozen=True, rename="pascal"):
    """The job of a run."""

    id: str = msgspec.field(name="ID")
    name: str


@once_per_request
async def _run_in(request: web.Request) -> _WireRunRequest:
    return await asked_of(request, _WireRunRequest)


def _audit_details(_request: web.Request, asked: _WireRunRequest) -> dict[str, str]:
    """Name the program, but not its arguments or environment, which may hold secrets."""
    words = " ".join((*asked.entrypoint, *asked.cmd)).split()
    program = words[0] if words and "=" not in words[0] else ""
    return {"step": "run", "program": program, "user": asked.user}


async def create(request: web.Request) -> web.StreamResponse:
    """Create the job of a run; its process starts with `attach`."""
    from manager.control.services.runs import RunRequest, create_run  # noqa: PLC0415 -- not on workers

    body, control = await _run_in(request), backend_of(request).control()
    check_fields(_FIELDS, body)
    asked = RunRequest(*msgspec.structs.astuple(body))
    run_id = ServiceID(attempt_of(request).object_id or new_id(request.app[RNG]))
    reference = request.match_info["id"]

    async def store(review: Review | None = None) -> Service:
        return await control.transact(lambda tx: create_run(tx, run_id, reference, asked, review))

    run, _ = await with_review(request, store)
    return json_response(_WireRun(run.id, run.spec.name), 201)


async def attach(request: web.Request) -> web.StreamResponse:
    """Start the process of a run, and connect its client."""
    backend = container_backend_of(request)
    container = found_container(backend, request.match_info["name"])
    rows, columns = (whole_number(request.query.get(name, "")) for name in ("h", "w"))
    await body_bytes(request)
    with request.app[STREAMS].held():
        async with (
            backend.attach_run(TaskID(container.task_id)) as session,
            taken_over(request, MULTIPLEXED_TYPE) as user,
        ):
            if rows and columns:
                await session.resize(min(rows, _SIZE_MAX), min(columns, _SIZE_MAX))
            await RunStreams(session, user).until_over()
    return Answered()


async def remove(request: web.Request) -> web.StreamResponse:
    """Remove the job of a run."""
    from manager.control.services.runs import remove_run  # noqa: PLC0415 -- not on workers

    run_id = request.match_info["id"]
    await backend_of(request).control().transact(lambda tx: remove_run(tx, run_id))
    return web.Response(status=204)


ROUTES = (
    Route(
        "POST",
        RUNS_PATH + "/services/{id}",
        create,
        "service.update",
        SERVICE,
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(_run_in),
        audit_details=_audit_details,
        doc=Doc(
            "Create a job with one task of a service; this also needs `container.exec`.",
            request=_WireRunRequest,
            response=_WireRun,
            status=201,
        ),
    ),
    Route(
        "POST",
        "/containers/{name:.+}/run",
        attach,
        "container.exec",
        ENTERED,
        place=Place.TASK_NODE,
        audit_details=lambda _request, _body: {"step": "start"},
        is_stream=True,
        doc=Doc(
            "Start the task of such a job, which ends with this connection.",
            query={"h": "The rows of its terminal.", "w": "The columns of its terminal."},
        ),
    ),
    Route(
        "DELETE",
        RUNS_PATH + "/{id}",
        remove,
        "service.update",
        SERVICE,
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audit_details=lambda _request, _body: {"step": "end"},
        doc=Doc("Remove such a job.", status=204),
    ),
)
