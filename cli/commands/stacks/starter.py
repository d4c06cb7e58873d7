"""Gives a folder without a compose file the files that `swarm up` needs."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from pathlib import Path

from cli.commands.stacks.finding import EnvFiles, NoFilesError, working_directory
from cli.commands.stacks.objects import stack_filter
from cli.errors import CommandError
from cli.files.contentfile import read_text
from cli.parsing.flags import Flags
from cli.program import Console
from cli.signin.prompts import ask, has_terminal
from proto.routing.routes import ROUTE_LABEL, read_routes
from proto.text import system_reason
from stack.compose.projectname import find_project_name
from stack.loading.filenames import DEFAULT_FILES
from stack.starter.folder import Folder, UnclearStartError, list_exposed_ports
from stack.starter.proposal import (
    DOCKERFILES,
    IGNORE_FILE,
    complete_ignore_file,
    propose_dockerfile,
)

_COMPOSE_FILE = """services:
  app:
    build: .
    init: true
    env_file: [{path: .env, required: false}]
"""


def start_project(console: Console, flags: Flags, stack: str) -> None:
    """Write a compose file, and with the user's consent a Dockerfile.

    Raises:
        SwarmError: there is nothing to start, or no file was written.
    """
    directory = Path(working_directory())
    folder = Folder([path.name for path in directory.iterdir()], _read)
    dockerfile = next(filter(None, map(_read, DOCKERFILES)), "")
    files = {}
    if not dockerfile and (dockerfile := _propose(folder)):
        files = {DOCKERFILES[0]: dockerfile, IGNORE_FILE: complete_ignore_file(folder)}
    if not dockerfile:
        raise NoFilesError
    if ".env" in folder.names and IGNORE_FILE not in {*folder.names, *files}:
        files[IGNORE_FILE] = ".env\n"  # The service gets it as its environment.
    variables = EnvFiles(folders=[str(directory)]).read_variables()
    name = stack or find_project_name([], variables, str(directory))
    if console.engine.get("/services", stack_filter(name)):
        raise CommandError(f"stack {name} exists, so {NoFilesError().message}")
    files[DEFAULT_FILES[0]] = _write_compose_file(flags.text("route"), dockerfile)
    _write_files(console, flags, files)
    if not flags.text("route"):
        console.warn(f"To reach it, add ports or the label {ROUTE_LABEL} to {DEFAULT_FILES[0]}.")


def _write_files(console: Console, flags: Flags, files: Mapping[str, str]) -> None:
    for path, text in files.items():
        console.line(f"# {path}\n{text}")
    if flags.is_on("dry-run"):
        raise CommandError("a dry run needs these files: run swarm up to write them")
    if DOCKERFILES[0] in files and not flags.is_on("yes"):
        console.write("Write these files, and deploy? [y/N] ")
        console.flush()
        if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
            raise CommandError("no file was written: confirm with --yes")
    for path, text in files.items():
        try:
            Path(path).write_text(text, "utf-8")
        except OSError as error:
            raise CommandError(f"cannot write {path}: {system_reason(error)}") from error


def _read(path: str) -> str:
    try:
        return read_text(path) if Path(path).is_file() else ""
    except OSError as error:
        raise CommandError(f"open {path}: {system_reason(error)}") from error


def _propose(folder: Folder) -> str:
    try:
        return propose_dockerfile(folder)
    except UnclearStartError:
        if not has_terminal():
            raise
    command = ask("Which command starts the server, on the port $PORT", "a Procfile")
    return propose_dockerfile(folder._replace(command=command))


def _write_compose_file(route: str, dockerfile: str) -> str:
    if not route:
        return _COMPOSE_FILE
    port = next((port for port in list_exposed_ports(dockerfile) if port != "443"), "80")
    route = route if ":" in route else f"{route}:{port}"
    for error in read_routes({ROUTE_LABEL: route})[1]:
        raise CommandError(error)
    label = json.dumps(route.replace("$", "$$"))
    return f"{_COMPOSE_FILE}    deploy:\n      labels: {{{ROUTE_LABEL}: {label}}}\n"
