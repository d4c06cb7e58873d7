"""Finds the stack that a project's command means, and its services by their short names."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple

from cli.commands.common import ENV_FILE
from cli.commands.project.folder import ProjectFolder, find_folder
from cli.commands.stacks.objects import ask_for_project, checked_name, fetch_project, stack_filter
from cli.connection.transport import Answer
from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags
from cli.program import Console
from proto.text import did_you_mean
from stack.loading.filenames import DEFAULT_FILES

NAME = Flag("project-name", "string", "Name of the stack (default: this folder's project)", "p")
FILE = Flag("file", "strings", "Path to a Compose file (default compose.yaml)", "f", many=True)
LOCATING = (NAME, FILE, ENV_FILE)


class Project(NamedTuple):
    """A stack, the JSON of its services by their short names, and the folder that has named it.

    `fetch_stored` returns the JSON of `WireStoredProject`.
    """

    stack: str
    services: dict[str, Any]
    fetch_stored: Answer
    folder: ProjectFolder | None = None

    def check(self, console: Console) -> None:
        """Refuse a stack that only has the same name as the folder's project."""
        if self.folder is None or not self.services:
            return
        if fact := self.folder.find_obstacle(console, self.fetch_stored()):
            raise CommandError(
                f"stack {self.stack} {fact}: if you mean that stack, add -p {self.stack}"
            )

    def select(self, names: Sequence[str]) -> dict[str, Any]:
        """Return the services with some short or full names; without names, all.

        Raises:
            CommandError: the stack has no such service, or none at all.
        """
        if not self.services:
            raise CommandError(f"stack {self.stack} has no services: deploy it with swarm up")
        short = {service["Spec"]["Name"]: name for name, service in self.services.items()}
        short |= {name: name for name in self.services}
        for name in names:
            if name not in short:
                near = did_you_mean(name, self.services)
                raise CommandError(f"no such service in stack {self.stack}: {name}{near}")
        return {short[name]: self.services[short[name]] for name in names} or self.services


def locate_project(console: Console, flags: Flags) -> Project | None:
    """Return the project that the flags or the folder name, unchecked; None if they name none."""
    folder = None
    if NAME.name not in flags and (flags.has_any(FILE.name, ENV_FILE.name) or may_have_files()):
        folder = find_folder(flags)
    stack = (
        folder.stack if folder else flags.get(NAME.name, os.getenv("COMPOSE_PROJECT_NAME") or None)
    )
    if stack is None:
        return None
    return read_project(console, stack, folder)


def read_project(console: Console, stack: str, folder: ProjectFolder | None = None) -> Project:
    """Return a stack as it is now."""
    query = {**stack_filter(checked_name(stack)), "status": "true"}
    stored = ask_for_project(console, stack) if folder else partial(fetch_project, console, stack)
    found = console.engine.get("/services", query)
    services = {}
    # A service that was given the stack's label may have the short name of another as its name.
    for service in sorted(found, key=lambda row: row["Spec"]["Name"].startswith(f"{stack}_")):
        name = service["Spec"]["Name"]
        short = name.removeprefix(f"{stack}_")
        services[name if short in services else short] = service
    return Project(stack, dict(sorted(services.items())), cache(stored), folder)


def open_project(console: Console, flags: Flags) -> Project:
    """Return the project that the flags or the folder name.

    Raises:
        CommandError: they name none, or its stack belongs to another project.
    """
    if (project := locate_project(console, flags)) is None:
        raise CommandError(
            "the current directory has no compose.yaml: run this in a project's folder, or name "
            "the stack with -p"
        )
    project.check(console)
    return project


def may_have_files() -> bool:
    """Tell whether loading the reader of compose files can be worth its time."""
    if os.environ.keys() & {"COMPOSE_FILE", "COMPOSE_ENV_FILES"} or Path(".env").exists():
        return True
    with contextlib.suppress(FileNotFoundError):  # The current directory was removed.
        folders = (Path.cwd(), *Path.cwd().parents)
        return any((folder / name).exists() for folder in folders for name in DEFAULT_FILES)
    return False
