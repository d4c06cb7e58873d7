"""The command `swarm run`."""

from __future__ import annotations

import contextlib
import re
import shlex
import sys
from typing import Any

from cli.commands import common, habits
from cli.commands.project.execute import choose_streams
from cli.commands.project.folder import find_folder
from cli.commands.project.lifecycle import start_services
from cli.commands.project.locating import (
    FILE,
    LOCATING,
    NAME,
    Project,
    locate_project,
    may_have_files,
    read_project,
)
from cli.commands.project.readying import ready_service
from cli.commands.project.runstream import RunStream
from cli.connection.transport import filters, quoted
from cli.errors import CommandError, DaemonError
from cli.output import terminal
from cli.parsing import values
from cli.parsing.flags import Flag, Flags
from cli.plans.projects import is_stopped, list_dependencies
from cli.program import Console, Spec
from proto.errors import SwarmError
from proto.ids import TaskID, container_id_of
from proto.services.runwire import RUNS_PATH

_QUIET_SECONDS = 2.0
_ENDED = frozenset({"complete", "shutdown", "failed", "rejected", "remove", "orphaned"})


def _run(console: Console, flags: Flags, arguments: list[str]) -> None:
    name, *command = arguments
    if re.fullmatch(r".*:.*|[0-9]+(/\w+)", flags.text(NAME.name)):
        raise CommandError(f"-p names the stack, and publishes no port: {habits.NO_CLIENTS}")
    if flags.is_on("no-tty") or flags.is_on("no-TTY"):
        flags = Flags({"interactive": True, **flags, "tty": False})
    has_terminal, has_input = choose_streams(console, flags)
    files = [text for path in flags.many("env-from-file") for text in values.read_env_file(path)]
    asked = {
        "Cmd": command[1:] if command[:1] == ["--"] else command,
        "Entrypoint": _split_entrypoint(flags["entrypoint"]) if "entrypoint" in flags else [],
        "Env": values.merged_environment(files, flags.many("env")),
        "User": flags.text("user"),
        "WorkingDir": flags.text("workdir"),
        "Tty": has_terminal,
        "OpenStdin": has_input,
    }
    project, service = _find_service(console, flags, name)
    if project is not None and not flags.is_on("no-deps"):
        _start_dependencies(console, project, service)
    run = console.engine.post(f"{RUNS_PATH}/services/{service['ID']}", asked)
    try:
        task_id = _await_task(console, run, service["Spec"]["Name"])
        code = _converse(console, task_id, has_terminal=has_terminal, has_input=has_input)
    finally:
        _remove(console, run)
    if code:
        raise CommandError("", code)


def _split_entrypoint(text: str) -> list[str]:
    try:
        return shlex.split(text) or [""]
    except ValueError as error:
        raise CommandError(f"invalid --entrypoint: {str(error).lower()}") from error


def _find_service(console: Console, flags: Flags, name: str) -> tuple[Project | None, Any]:
    """Return a service of the project; outside one, the service with this full name."""
    if (project := locate_project(console, flags)) is not None:
        project.check(console)
        project = _apply_files(console, flags, project, name)
        (service,) = project.select([name]).values()
        return project, service
    try:
        service = console.engine.get(f"/services/{quoted(name)}")
    except DaemonError as error:
        if not error.is_not_found:
            raise
        service = None
    if service is None or name not in {service["Spec"]["Name"], service["ID"]}:
        raise CommandError(
            f"no such service: {name}; run this in a project's folder, or name the stack with -p. "
            "To run an image, use docker run"
        )
    return None, service


def _apply_files(console: Console, flags: Flags, project: Project, name: str) -> Project:
    """Return the project once it has the files' service. A full name means the deployed one."""
    folder = project.folder
    is_full = any(row["Spec"]["Name"] == name for row in project.services.values())
    if not is_full and folder is None and (FILE.name in flags or may_have_files()):
        folder = find_folder(flags)
        if folder and project.services and folder.find_obstacle(console, project.fetch_stored()):
            folder = None  # With -p, a stack can be named from anywhere.
    if is_full or folder is None:
        if flags.is_on("build"):
            raise CommandError("--build needs the project's folder, and the service's short name")
        return project
    is_changed = ready_service(console, flags, project, folder, name)
    return read_project(console, project.stack) if is_changed else project


def _start_dependencies(console: Console, project: Project, service: Any) -> None:
    needed = list_dependencies(project.stack, service, project.services.values())
    if stopped := [other for other in needed if is_stopped(other)]:
        names = ", ".join(other["Spec"]["Name"] for other in stopped)
        console.warn(f"Starting what it depends on: {names}")
        with contextlib.redirect_stdout(sys.stderr):  # The output is the command's alone.
            start_services(console, Flags(quiet=True), project, stopped)
            console.flush()


def _await_task(console: Console, run: Any, name: str) -> TaskID:
    """Return the run's task once it waits for this client, and say what takes so long."""
    began, told, reason = console.monotonic, "", "it was removed"
    while True:
        try:
            tasks = console.engine.get("/tasks", {"filters": filters({"service": [run["ID"]]})})
        except DaemonError as error:
            if not error.is_not_found:
                raise
            raise CommandError(f"the task of service {name} has not started: {reason}") from error
        for task in tasks:
            status = task["Status"]
            if status["State"] == "starting":
                return TaskID(task["ID"])
            reason = status.get("Err") or status.get("Message") or status["State"]
            if status["State"] in _ENDED:
                raise CommandError(f"the task of service {name} has not started: {reason}")
            if reason != told and console.monotonic > began + _QUIET_SECONDS:
                console.warn(f"{name}: {(told := reason)}")
        common.pause_polling(console, began)


def _converse(console: Console, task_id: TaskID, *, has_terminal: bool, has_input: bool) -> int:
    size = dict(zip("hw", map(str, terminal.size()), strict=True)) if has_terminal else {}
    path = f"/containers/{container_id_of(task_id)}/run"
    with console.engine.duplex(path, {}, query=size, reuse=True) as connection:
        stream = RunStream(connection)
        with terminal.passed_on(stream.resize) if has_terminal else contextlib.nullcontext():
            return stream.until_exit(has_input=has_input)


def _remove(console: Console, run: Any) -> None:
    try:
        console.engine.delete(f"{RUNS_PATH}/{run['ID']}")
    except SwarmError as error:
        if not (isinstance(error, DaemonError) and error.is_not_found):
            console.warn(f"warning: the cluster removes job {run['Name']} later: {error.message}")


RUN = Spec(
    _run,
    (
        Flag("entrypoint", "string", "Override the entrypoint of the service"),
        Flag("env", "list", "Set environment variables", "e", values.environment, many=True),
        Flag("env-from-file", "list", "Read in a file of environment variables", many=True),
        Flag("interactive", "", "Keep STDIN open (default: true)", "i"),
        *LOCATING,
        Flag("build", "", "Build the image first; only for a service without tasks"),
        Flag("no-deps", "", "Do not start the services that it depends on"),
        Flag("no-tty", "", "Allocate no pseudo-TTY", "T"),
        Flag("no-TTY", "", "Same as --no-tty"),
        Flag("tty", "", "Allocate a pseudo-TTY (default: true when run from a terminal)", "t"),
        Flag("user", "string", 'Username or UID (format: "<name|uid>[:<group|gid>]")', "u"),
        Flag("workdir", "string", "Working directory inside the container", "w"),
    ),
    "[OPTIONS] SERVICE [COMMAND] [ARG...]",
    least=1,
    most=None,
    interspersed=False,
    habits=habits.RUN,
)
