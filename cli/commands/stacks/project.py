"""Adds a project's files and volumes to a stack that has Compose's meaning."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from cli.commands.stacks.files import LoadedStack
from cli.commands.stacks.inputs import Inputs
from cli.commands.stacks.plan import fetch_project
from cli.errors import CommandError
from cli.program import Console
from proto.deployments.projects import WireProject, WireStoredProject
from proto.levels import PROJECTS_LEVEL
from proto.text import printable
from stack.compose.networking import label_addresses, list_ports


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

    if (answer := stored or fetch_project(console, stack)) is None:
        raise CommandError(
            "this cluster has no Compose mode yet: upgrade swarmd on all "
            "managers, or use `swarm stack deploy`"
        )
    settings, stored = loaded.settings, msgspec.convert(answer, WireStoredProject)
    assert settings is not None
    folder = LocalFolder(root)
    plan = plan_project(
        *(stack, loaded.manifest, settings.directory, stored, folder),
        list_ignored=folder.list_ignored,
        surveyor=LocalSurveyor() if can_upload else None,
    )
    for warning in plan.warnings:
        settings.warn(warning)
    for path in plan.inputs:
        (inputs or Inputs()).add_file(path)
    project = WireProject(origin, plan.mounts, is_confirmed, plan.replaced_binds)
    return loaded._replace(
        manifest=plan.manifest,
        project=msgspec.to_builtins(project),
        problems=(*loaded.problems, *plan.problems, *_find_upgrades(loaded, stored.feature_level)),
        feature_level=stored.feature_level,
        uploads=tuple(plan.uploads),
    )


def _find_upgrades(loaded: LoadedStack, level: int) -> Iterator[str]:
    """Yield what an older cluster would take, and do wrong."""
    for name, service in loaded.manifest["services"].items() if level < PROJECTS_LEVEL else ():
        if label_addresses(list_ports(service, loaded.manifest.get("networks", {}))):
            yield f"service {name}: ports on several addresses need an upgrade of all managers"


def describe_mounts(loaded: LoadedStack) -> Iterator[str]:
    """Yield a line for each mounted path of the project."""
    for mount in loaded.project["Mounts"] if loaded.project else ():
        yield printable(f"mount {mount['Source']}: {mount['Note']}", 1000)
