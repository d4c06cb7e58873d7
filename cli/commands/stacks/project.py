"""Adds a project's files and volumes to a stack that has Compose's meaning."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from cli.commands.stacks.files import LoadedStack
from cli.commands.stacks.inputs import Inputs
from cli.commands.stacks.objects import fetch_project
from cli.program import Console
from proto.deployments.projects import WireProject, WireStoredProject
from proto.text import printable


def with_project(
    console: Console,
    stack: str,
    loaded: LoadedStack,
    *,
    origin: str,
    root: str = "",
    is_confirmed: bool = False,
    inputs: Inputs | None = None,
    stored: WireStoredProject | None = None,
    can_upload: bool = False,
) -> LoadedStack:
    """Return the stack with its project, and its problems; nothing outside `root` is read."""
    from cli.commands.stacks.datafolder import LocalSurveyor  # noqa: PLC0415 -- only for projects
    from cli.commands.stacks.folder import LocalFolder  # noqa: PLC0415 -- only for projects
    from stack.project.planning import plan_project  # noqa: PLC0415 -- the same

    answer = stored or fetch_project(console, stack)
    settings, stored = loaded.settings, msgspec.convert(answer, WireStoredProject)
    assert settings is not None
    folder = LocalFolder(root)
    plan = plan_project(
        *(stack, loaded.manifest, settings.directory, stored, folder),
        list_ignored=folder.list_ignored,
        surveyor=LocalSurveyor() if can_upload else None,
        deferred=loaded.part.deferred,
    )
    for warning in plan.warnings:
        settings.warn(warning)
    for path in plan.inputs:
        (inputs or Inputs()).add_file(path)
    project = WireProject(origin, plan.mounts, is_confirmed, plan.replaced_binds)
    return loaded._replace(
        manifest=plan.manifest,
        project=msgspec.to_builtins(project),
        problems=(*loaded.problems, *plan.problems),
        uploads=tuple(plan.uploads),
    )


def describe_mounts(loaded: LoadedStack) -> Iterator[str]:
    """Yield a line for each mounted path of the project."""
    for mount in loaded.project["Mounts"] if loaded.project else ():
        yield printable(f"mount {mount['Source']}: {mount['Note']}", 1000)
