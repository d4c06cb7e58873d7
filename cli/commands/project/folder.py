"""Reads as much of a project's files as is needed to find its stack."""

from __future__ import annotations

import contextlib
from typing import NamedTuple, override

from cli.commands.stacks.files import LoadedStack, NoFilesError, load_stack, name_project
from cli.commands.stacks.folder import find_origin, name_folder
from cli.commands.stacks.objects import stack_path
from cli.commands.stacks.plan import fetch_project
from cli.errors import CommandError
from cli.parsing.flags import Flags
from cli.program import Console
from proto.deployments.projects import is_same_project
from proto.text import printable


class _QuietConsole(Console):
    """Leaves the warnings about the files to `swarm up`."""

    @override
    def warn(self, text: str) -> None:
        """Write nothing."""


class ProjectFolder(NamedTuple):
    """A project on this machine, with the flags by which `swarm up` would read it."""

    stack: str
    directory: str
    flags: Flags

    def check_stack(self, console: Console) -> None:
        """Refuse a stack that has this project's name, but belongs to another."""
        stored = fetch_project(console, self.stack)
        if stored["Origin"] != name_folder(self.directory) and not is_same_project(
            stored["Origin"], find_origin(self.directory), lambda: self._is_deployed(console)
        ):
            origin = printable(stored["Origin"], 1000)
            fact = f"belongs to another project ({origin})" if origin else "has other files"
            raise CommandError(
                f"stack {self.stack} {fact}: if you mean that stack, add -p {self.stack}"
            )

    def list_external_volumes(self, console: Console) -> set[str]:
        """Return the names of the volumes that the files call external."""
        volumes = self._load(console).manifest.get("volumes", {})
        return {item.get("name", key) for key, item in volumes.items() if item.get("external")}

    def _is_deployed(self, console: Console) -> bool:
        """Tell whether the stack's newest revision has these compose files."""
        if not (revisions := console.engine.get(stack_path(self.stack, "revisions"))):
            return False
        newest = console.engine.get(stack_path(self.stack, f"revisions/{revisions[0]['Revision']}"))
        return sorted(newest["ComposeFiles"].values()) == sorted(self._load(console).texts.values())

    def _load(self, console: Console) -> LoadedStack:
        with contextlib.closing(_QuietConsole(console.host, console.context)) as quiet:
            return load_stack(quiet, self.flags, stack=self.stack)


def find_folder(flags: Flags) -> ProjectFolder | None:
    """Return the project of the flags or of the current directory; None if it has no files."""
    chosen = Flags({"compose": True, "compose-file": flags.many("file")})
    if "env-file" in flags:
        chosen["env-file"] = flags["env-file"]
    try:
        return ProjectFolder(*name_project(_QuietConsole(), chosen), chosen)
    except NoFilesError:
        return None
