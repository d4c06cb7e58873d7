"""Reads as much of a project's files as is needed to find its stack."""

from __future__ import annotations

from typing import Any, NamedTuple, override

from cli.commands.stacks.files import load_stack, survey_files
from cli.commands.stacks.finding import FoundFiles, NoFilesError, find_files, name_project
from cli.commands.stacks.inputs import Inputs
from cli.commands.stacks.objects import fetch_deployed_files
from cli.commands.stacks.origin import find_origin, name_folder
from cli.parsing.flags import Flags
from cli.program import Console
from proto.deployments.projects import is_same_project
from proto.text import printable
from stack.loading.manifest import Manifest


class QuietConsole(Console):
    """Leaves the warnings about the files to `swarm up`."""

    @override
    def warn(self, text: str) -> None:
        """Write nothing."""


class ProjectFolder(NamedTuple):
    """A project on this machine, with the flags by which `swarm up` would read it.

    `named_stack` is the value of `-p`.
    """

    stack: str
    found: FoundFiles
    flags: Flags
    named_stack: str = ""

    def find_obstacle(self, console: Console, stored: Any) -> str:
        """Return why the stack with this `WireStoredProject` is not this project's; "" if it is."""
        directory = self.found.directory
        if stored["Origin"] == name_folder(directory) or is_same_project(
            stored["Origin"], find_origin(directory), lambda: self._is_deployed(console)
        ):
            return ""
        origin = printable(stored["Origin"], 1000)
        return f"belongs to another project ({origin})" if origin else "has other files"

    def survey(self, console: Console) -> Manifest:
        """Return the manifest with all profiles; raises as `survey_files`."""
        return survey_files(console, self.found, self.stack)

    def _is_deployed(self, console: Console) -> bool:
        """Tell whether the stack's newest revision has these compose files."""
        if not (deployed := fetch_deployed_files(console, self.stack)):
            return False
        quiet = QuietConsole.within(console)
        loaded = load_stack(quiet, self.flags, stack=self.stack, found=self.found)
        return sorted(deployed.values()) == sorted(loaded.texts.values())


def find_folder(flags: Flags) -> ProjectFolder | None:
    """Return the project of the flags or of the current directory; None if it has no files."""
    chosen = Flags({"compose": True, "compose-file": flags.many("file")})
    if "env-file" in flags:
        chosen["env-file"] = flags["env-file"]
    try:
        found = find_files(chosen, Inputs())
    except NoFilesError:
        return None
    named = flags.text("project-name")
    return ProjectFolder(named or name_project(found), found, chosen, named)
