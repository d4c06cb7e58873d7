"""`swarm stack deploy`: the client resolves files and variables, and the leader does the rest."""

from __future__ import annotations

from http import HTTPStatus

from cli.commands.stack_files import LoadedStack, check, config, load_stack
from cli.commands.stack_objects import checked_name
from cli.commands.stack_plan import (
    CHANGES_EXIT_CODE,
    await_if_asked,
    report_dry_run,
    report_plan,
    send_plan,
    stack_path,
)
from cli.commands.stack_request import (
    ALWAYS,
    CHANGED,
    KEPT_VERSION_WARNING,
    NEVER,
    SECTIONS,
    deployment_request,
    unresolved_warning,
)
from cli.errors import CommandError, DaemonError
from cli.flags import Flags
from cli.program import Console
from stack.conversion import Conversion
from stack.hostaccess import allowable
from stack.warnings import warnings_of

__all__ = [
    "ALWAYS",
    "CHANGED",
    "CHANGES_EXIT_CODE",
    "KEPT_VERSION_WARNING",
    "NEVER",
    "SECTIONS",
    "check",
    "config",
    "deploy",
]

STEPWISE_WARNING = (
    "warning: this cluster does not support atomic deployments yet, so a failure may leave the "
    "stack half deployed, and no revision is recorded: upgrade swarmd on all managers"
)


def deploy(console: Console, flags: Flags, stack: str) -> None:
    """Deploy the files as a stack, or say what that would change; "" means their `name`."""
    if stack:
        checked_name(stack)
    if flags.text("resolve-image") not in {"", ALWAYS, CHANGED, NEVER}:
        raise CommandError(f"Invalid option {flags.text('resolve-image')} for flag --resolve-image")
    loaded = load_stack(console, flags)
    if not stack and "name" not in loaded.manifest:
        raise CommandError("the stack has no name: give it as an argument, or set name in the file")
    stack = stack or checked_name(loaded.manifest["name"])
    allowed: list[str] = []
    if allowable(loaded.manifest["services"].values()):
        cluster = console.engine.get("/swarm")["Spec"]
        allowed = (cluster.get("Orchestration") or {}).get("Allowed") or []
    conversion = Conversion(stack, loaded.manifest, allowed)
    for warning in warnings_of(loaded.manifest, allowed):
        console.warn(warning)
    if not _has_atomic_deployments(console, stack):
        console.warn(STEPWISE_WARNING)
        _deploy_stepwise(console, flags, stack, loaded, conversion)
        return
    body, unresolved = deployment_request(console, flags, stack, loaded, conversion)
    plan = send_plan(console, flags, stack_path(stack, "deploy"), body)
    warnings = [
        unresolved_warning(service["Name"], unresolved[service["Name"]], service["Image"])
        for service in plan["Services"]
        if service["Name"] in unresolved
    ]
    for warning in dict.fromkeys(warnings):
        console.warn(warning)
    report_plan(console, flags, stack, plan)


def _has_atomic_deployments(console: Console, stack: str) -> bool:
    """Ask before the stack is sent: an older daemon would close the connection on a large one."""
    try:
        console.engine.get(stack_path(stack, "revisions"))
    except DaemonError as error:
        if error.status not in {HTTPStatus.NOT_FOUND, HTTPStatus.NOT_IMPLEMENTED}:
            raise
        return False
    return True


def _deploy_stepwise(
    console: Console, flags: Flags, stack: str, loaded: LoadedStack, conversion: Conversion
) -> None:
    from cli.commands.stack_stepwise import StepwiseDeployment  # noqa: PLC0415 -- rarely needed

    deployment = StepwiseDeployment(console, flags, stack, loaded, conversion)
    if flags.is_on("dry-run"):
        lines = list(deployment.differences())
        report_dry_run(console, lines, has_changes=bool(lines))
        return
    deployment.run()
    await_if_asked(console, flags, stack, deployment.services)
