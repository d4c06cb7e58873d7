"""Makes sure that `swarm run` gets a service as the project's files describe it."""

from __future__ import annotations

import contextlib
import sys
from http import HTTPStatus
from typing import Any

from cli.commands.project.folder import ProjectFolder, QuietConsole
from cli.commands.project.locating import Project
from cli.commands.stacks.deploy import deploy, prepare_deployment
from cli.commands.stacks.inputs import Inputs
from cli.commands.stacks.objects import stack_path
from cli.commands.stacks.preflight import build_trial, list_problems
from cli.commands.stacks.stack import is_followed
from cli.errors import CommandError, DaemonError, UnreachableError
from cli.parsing.flags import Flags
from cli.plans.partial import Selection
from cli.plans.projects import is_idle, is_unstarted, list_differences
from cli.program import Console
from proto.deployments.outcomes import OnFailure
from proto.errors import SwarmError


def ready_service(
    console: Console, flags: Flags, project: Project, folder: ProjectFolder, name: str
) -> bool:
    """Deploy a service without tasks, and what it depends on; return whether that was needed.

    Raises:
        CommandError: that would change a service which has tasks.
    """
    stack, service = project.stack, project.services.get(name)
    hint = f"; for the deployed version, run swarm run {stack}_{name}" * (service is not None)
    has_dependencies = not flags.is_on("no-deps")
    selection = Selection([name], has_dependencies, keeps_running=True, run=name)
    if service and (project.fetch_stored()["Meaning"] != "compose" or is_followed(console, stack)):
        console.warn(f"warning: this runs the deployed {name}, without the files of this folder")
        return False
    try:
        changes = _plan(console, folder, selection)
    except UnreachableError:
        raise
    except SwarmError as error:
        if not (
            service and isinstance(error, DaemonError) and error.status == HTTPStatus.FORBIDDEN
        ):
            raise CommandError(f"{error.message}\nNothing was run{hint}") from error
        console.warn(f"warning: this runs the deployed {name}, since you may not deploy the files")
        return False
    busy = {row["Spec"]["Name"] for row in project.services.values() if not is_idle(row)}
    differences = list_differences(changes)
    if flags.is_on("build"):
        differences.setdefault(f"{stack}_{name}", "--build needs a deployment")
    if changed := sorted(busy & differences.keys()):
        lines = "".join(f"\n  service {other}: {differences[other]}" for other in changed)
        names = " ".join(other.removeprefix(f"{stack}_") for other in changed)
        remedy = f"Deploy them with swarm up {names}{hint}"
        raise CommandError(f"the files differ from what is deployed:{lines}\n{remedy}")
    unstarted = {row["Spec"]["Name"] for row in project.services.values() if is_unstarted(row)}
    unstarted.discard(f"{stack}_{name}")
    if not (differences or any(change["Name"] in unstarted for change in changes)):
        return False
    chosen = Flags({**folder.flags, "on-failure": OnFailure.REVERT, "quiet": True})
    chosen["build"] = flags.is_on("build")
    with contextlib.redirect_stdout(sys.stderr):  # The output is the command's alone.
        deploy(console, chosen, folder.named_stack, selection)
        console.flush()
    return True


def _plan(console: Console, folder: ProjectFolder, selection: Selection) -> Any:
    """Return the changes that the files would make to the selected services and the run's own."""
    stack, loaded, conversion, builds = prepare_deployment(
        QuietConsole.within(console), folder.flags, folder.named_stack, selection, Inputs()
    )
    deferred = set(loaded.part.deferred) - {f"{stack}_{selection.run}"}
    loaded = loaded._replace(part=loaded.part._replace(deferred=deferred))
    if problems := list_problems(loaded, conversion):
        raise CommandError("\n".join(problems))
    body = build_trial(folder.flags, stack, loaded, conversion, builds)
    query = {"dryRun": "1", "ask": "1"}  # Harm is listed, and refused only by a deployment.
    return console.engine.post(stack_path(stack, "deploy"), body, query=query)["Changes"]
