"""The routes /containers/{name}/exec and /exec: users' commands in containers of this node."""

from __future__ import annotations

import asyncio
import base64
import contextlib

import msgspec
from aiohttp import web

from engine.convert.common import Json
from engine.gate.call import principal_of
from engine.gate.policy import Resource
from engine.gate.route import JSON, Body, Doc, Place, Route, on_any_node
from engine.gate.targets import (
    in_path,
)
from engine.http.requests import (
    LASTING,
    PACE,
    RNG,
    STREAMS,
    asked_of,
    container_backend_of,
    json_response,
    once_per_request,
    to_the_end,
)
from engine.http.terminals.commands import COMMANDS, CommandRecord, CommandUser, new_command_id
from engine.http.terminals.detachkeys import parse_keys
from engine.http.transport.frames import MULTIPLEXED_TYPE, RAW_TYPE, frame
from engine.http.transport.takeover import Answered, Conversation, taken_over
from engine.http.transport.websocket import opened
from engine.listing.journal import JOURNAL
from engine.routes.containers.containers import (
    CONTAINER,
    check_entry,
    found_container,
    lookup_container,
)
from proto.access.collections import ROOT
from proto.errors import ConflictError, InvalidError, NotFoundError, SwarmError
from proto.text import printable, whole_number
from proto.validation import texts
from proto.validation.fields import Field, check_fields
from worker.runtime.api import ExecCommand

_SIZE_MAX = 1 << 15
_TOLD_CHARACTERS_MAX = 1000
_FIELDS = (
    Field("Cmd", "cmd", texts.check_argument),
    Field("Env", "env", texts.check_argument),
    Field("User", "user", texts.check_line),
    Field("WorkingDir", "working_dir", texts.check_path),
)


class _CommandRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """The members of a request for a command that are used."""

    cmd: tuple[str, ...] | None = None
    env: tuple[str, ...] | None = None
    user: str = ""
    working_dir: str = ""
    attach_stdin: bool = False
    attach_stdout: bool = True
    attach_stderr: bool = True
    tty: bool = False
    privileged: bool = False
    detach_keys: str = ""
    console_size: tuple[int, int] | None = None


class _StartRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """The members of a request to start a command that are used.

    `tty` says whether the output has no headers; whether the command has a terminal was said at its
    creation.
    """

    detach: bool = False
    tty: bool = False
    console_size: tuple[int, int] | None = None


@once_per_request
async def _command_in(request: web.Request) -> _CommandRequest:
    return await asked_of(request, _CommandRequest)


def _audit_details(_request: web.Request, asked: _CommandRequest) -> dict[str, str]:
    """Name the program, but not its arguments or environment, which may hold secrets."""
    words = asked.cmd[0].split() if asked.cmd else []
    return {
        "step": "create",
        "program": words[0] if words and "=" not in words[0] else "",
        "user": asked.user,
        "privileged": "true" if asked.privileged else "",
    }


async def _container_of(request: web.Request, command_id: str) -> Resource:
    return await lookup_container(request, request.app[COMMANDS].get(command_id).container_id)


async def _check_command(
    request: web.Request, container: Resource, asked: _CommandRequest | None
) -> None:
    from engine.gate.local.hostaccess import check_exec  # noqa: PLC0415 -- only with users

    await check_entry(request, container)
    if asked is not None:
        check_exec(request, container.collection or ROOT, asked)


def _own_command(request: web.Request) -> CommandRecord:
    """Return the command in the path. A user has only their own: another's may be privileged."""
    command_id, principal = request.match_info["id"], principal_of(request)
    record = request.app[COMMANDS].get(command_id)
    if principal.kind == "user" and record.account_id != principal.id:
        raise NotFoundError("exec instance", command_id, f"No such exec instance: {command_id}")
    return record


async def create(request: web.Request) -> web.StreamResponse:
    """Prepare a command; it begins with `start`."""
    container = found_container(container_backend_of(request), request.match_info["name"])
    asked = await _command_in(request)
    if not asked.cmd:
        raise InvalidError("No exec command specified")
    check_fields(_FIELDS, asked)
    if container.state == "paused":
        raise ConflictError(
            f"Container {container.id} is paused, unpause the container before exec"
        )
    if container.state == "restarting":
        raise ConflictError(
            f"Container {container.id} is restarting, wait until the container is running"
        )
    if container.state != "running":
        raise ConflictError(f"container {container.id} is not running")
    container_backend_of(request).expect_command()
    command = ExecCommand(
        argv=asked.cmd,
        env=asked.env or (),
        user=asked.user,
        working_dir=asked.working_dir,
        tty=asked.tty,
        has_input=asked.attach_stdin,
        is_privileged=asked.privileged,
    )
    keys = parse_keys(asked.detach_keys)
    wanted = {"stdout": asked.attach_stdout, "stderr": asked.attach_stderr}
    record = CommandRecord(
        new_command_id(container.id, request.app[RNG]),
        container.id,
        command,
        detach_keys=keys,
        outputs=frozenset(name for name, is_wanted in wanted.items() if is_wanted),
        pace=request.app[PACE],
    )
    if asked.console_size is not None:
        record.resize(*_checked_size(*asked.console_size))
    principal = principal_of(request)
    record.account_id = principal.id if principal.kind == "user" else ""
    request.app[COMMANDS].add(record)
    _tell(request, "exec_create", record)
    return json_response({"Id": record.id}, 201)


async def start(request: web.Request) -> web.StreamResponse:
    """Run a command, connected with the client unless that is to be detached."""
    record = _own_command(request)
    asked = await asked_of(request, _StartRequest)
    if asked.console_size is not None:
        record.resize(*_checked_size(*asked.console_size))
    record.claim()
    _tell(request, "exec_start", record)
    if asked.detach:
        record.command = msgspec.structs.replace(record.command, has_input=False)
        await to_the_end(request, _begun(request, record))
        return web.Response()
    with request.app[STREAMS].held(), contextlib.ExitStack() as until_begun:
        until_begun.callback(record.give_up)
        async with taken_over(request, RAW_TYPE if asked.tty else MULTIPLEXED_TYPE) as user:
            await _converse(request, record, user, until_begun, has_frames=not asked.tty)
    return Answered()


async def start_by_websocket(request: web.Request) -> web.StreamResponse:
    """Run a command for a browser. Its terminal does not outlive the page."""
    record = _own_command(request)
    record.claim()
    with request.app[STREAMS].held(), contextlib.ExitStack() as until_begun:
        until_begun.callback(record.give_up)
        websocket, talk = await opened(request)
        _tell(request, "exec_start", record)
        async with talk as user:
            await _converse(request, record, user, until_begun, has_frames=False, hangs_up=True)
    return websocket


async def _converse(
    request: web.Request,
    record: CommandRecord,
    user: Conversation,
    until_begun: contextlib.ExitStack,
    *,
    has_frames: bool,
    hangs_up: bool = False,
) -> None:
    """Begin a command, and connect it with a client; with `hangs_up` it ends when that leaves."""
    try:
        await record.begin(container_backend_of(request).begin_command)
        until_begun.pop_all()
        client = CommandUser(user, has_frames=has_frames, outputs=record.outputs)
        running = _finishing(request, record, client)
        try:
            await record.until_left(running)
        except asyncio.CancelledError:
            running.cancel()
            raise
        if hangs_up:
            running.cancel()
    except SwarmError as error:
        text = f"{error.message}\r\n".encode()
        await user.begun()
        user.output.write(frame("stderr", text) if has_frames else text)


async def _begun(request: web.Request, record: CommandRecord) -> None:
    """Begin a command, and wait for its end in the background."""
    await record.begin(container_backend_of(request).begin_command)
    _ = _finishing(request, record)


def _finishing(
    request: web.Request, record: CommandRecord, user: CommandUser | None = None
) -> asyncio.Task[None]:
    """Wait for the end of a command in a task that outlives the request."""
    running = asyncio.create_task(record.finish(user))
    request.app[LASTING].add(running)
    running.add_done_callback(request.app[LASTING].discard)
    journal = request.app[JOURNAL]
    running.add_done_callback(
        lambda _: journal.container_used(
            "exec_die", record.container_id, execID=record.id, exitCode=str(record.exit_code)
        )
    )
    return running


def _tell(request: web.Request, action: str, record: CommandRecord) -> None:
    line = printable(" ".join(record.command.argv), _TOLD_CHARACTERS_MAX)
    request.app[JOURNAL].container_used(f"{action}: {line}", record.container_id, execID=record.id)


async def inspect(request: web.Request) -> web.StreamResponse:
    """Describe a command, for its exit code."""
    record = _own_command(request)
    command = record.command
    answer: Json = {
        "ID": record.id,
        "Running": record.is_running,
        "ExitCode": record.exit_code,
        "ProcessConfig": {
            "tty": command.tty,
            "entrypoint": command.argv[0],
            "arguments": list(command.argv[1:]),
            "privileged": command.is_privileged,
            "user": command.user,
        },
        "OpenStdin": command.has_input,
        "OpenStderr": "stderr" in record.outputs and not command.tty,
        "OpenStdout": "stdout" in record.outputs,
        "CanRemove": record.exit_code is not None,
        "ContainerID": record.container_id,
        "DetachKeys": base64.b64encode(record.detach_keys).decode(),
        "Pid": record.pid,
    }
    return json_response(answer)


async def resize(request: web.Request) -> web.StreamResponse:
    """Change the size of a command's terminal."""
    record = _own_command(request)
    numbers = [whole_number(request.query.get(name, "")) for name in ("h", "w")]
    rows, columns = numbers
    if rows is None or columns is None:
        raise InvalidError("resizing a terminal requires h and w, its height and width")
    record.resize(*_checked_size(rows, columns))
    return web.Response()


def _checked_size(rows: int, columns: int) -> tuple[int, int]:
    if not (0 <= rows < _SIZE_MAX and 0 <= columns < _SIZE_MAX):
        raise InvalidError(f"a terminal cannot have {rows} rows and {columns} columns")
    return rows, columns


_COMMAND = in_path("container", "id", _container_of, pins=False)


ROUTES = on_any_node(
    Route(
        "POST",
        "/containers/{name:.+}/exec",
        create,
        "container.exec",
        msgspec.structs.replace(CONTAINER, check=_check_command),
        place=Place.TASK_NODE,
        body=Body(_command_in),
        audit_details=_audit_details,
    ),
    Route(
        "POST",
        "/exec/{id}/start",
        start,
        "container.exec",
        _COMMAND,
        place=Place.TASK_NODE,
        body=JSON,
        audit_details=lambda _request, _body: {"step": "start"},
        is_stream=True,
    ),
    Route(
        "GET",
        "/exec/v1/{id}/ws",
        start_by_websocket,
        "container.exec",
        _COMMAND,
        place=Place.TASK_NODE,
        is_audited=True,
        doc=Doc("Start a command, with its input and output in a WebSocket.", status=101),
        is_stream=True,
    ),
    Route(
        "POST",
        "/exec/{id}/resize",
        resize,
        "container.exec",
        _COMMAND,
        place=Place.TASK_NODE,
        is_audited=False,
    ),
    Route("GET", "/exec/{id}/json", inspect, "container.exec", _COMMAND, place=Place.TASK_NODE),
)
