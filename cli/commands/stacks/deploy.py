"""`swarm stack deploy`: the client resolves files and variables, and the leader does the rest."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from cli.commands.stacks.files import LoadedStack, load_stack, with_builds
from cli.commands.stacks.inputs import Inputs
from cli.commands.stacks.objects import checked_name, stack_path
from cli.commands.stacks.plan import (
    follow_plan,
    report_plan,
    send_plan,
)
from cli.commands.stacks.project import with_project
from cli.commands.stacks.request import (
    ALWAYS,
    CHANGED,
    NEVER,
    deployment_request,
    is_about_build,
    unresolved_warning,
)
from cli.commands.stacks.up import report_services, review_project
from cli.errors import CommandError, DaemonError
from cli.files.contentfile import STDIN
from cli.parsing.flags import Flags
from cli.program import Console
from stack.conversion.hostaccess import allowable
from stack.conversion.requests import Body, Conversion
from stack.conversion.warnings import warnings_of

if TYPE_CHECKING:
    from stack.builds import ServiceBuild


def deploy(console: Console, flags: Flags, stack: str) -> None:
    """Deploy the files as a stack, or say what that would change; "" means their `name`."""
    if stack:
        checked_name(stack)
    if flags.text("resolve-image") not in {"", ALWAYS, CHANGED, NEVER}:
        raise CommandError(f"Invalid option {flags.text('resolve-image')} for flag --resolve-image")
    if flags.is_on("watch"):
        _watch(console, flags, stack)
    else:
        _deploy(console, flags, stack, Inputs())


def _watch(console: Console, flags: Flags, stack: str) -> None:
    from cli.commands.stacks.watch import watch  # noqa: PLC0415 -- only for watching

    if flags.is_on("dry-run"):
        raise CommandError("--watch cannot be combined with --dry-run")
    if any(STDIN in given.split(",") for given in flags.many("compose-file")):
        raise CommandError("--watch needs compose files that it can read again, not standard input")
    watch(console, lambda inputs: follow_plan(console, *_deploy(console, flags, stack, inputs)))


def _deploy(
    console: Console, flags: Flags, stack: str, inputs: Inputs
) -> tuple[str, Mapping[str, Any]]:
    """Deploy once; return the stack's name and the plan."""
    stack, loaded = _load(console, flags, stack, inputs)
    loaded, builds = with_builds(stack, loaded)
    allowed: list[str] = []
    if allowable(loaded.manifest["services"].values()):
        cluster = console.engine.get("/swarm")["Spec"]
        allowed = (cluster.get("Orchestration") or {}).get("Allowed") or []
    conversion = Conversion(stack, loaded.manifest, allowed)
    for warning in warnings_of(loaded.manifest, allowed):
        console.warn(warning)
    if loaded.project:
        loaded = review_project(console, flags, stack, loaded, conversion, builds=builds)

    build = cache(partial(_build, console, flags, stack, loaded, builds=builds, inputs=inputs))
    body, unresolved = deployment_request(console, flags, stack, loaded, conversion, build=build)
    plan = _send(console, flags, stack, loaded, body)
    warnings = [
        unresolved_warning(service["Name"], unresolved[service["Name"]], service["Image"])
        for service in plan["Services"]
        if service["Name"] in unresolved
    ]
    for warning in dict.fromkeys(warnings):
        console.warn(warning)
    if is_up := "on-failure" in flags:
        plan["Warnings"] = [w for w in plan["Warnings"] if not is_about_build(w, build().values())]
    reported = report_plan(console, flags, stack, plan, is_up=is_up)
    if loaded.project and not flags.is_on("dry-run"):
        report_services(console, stack, [row["Name"] for row in plan["Services"]], reported)
    return stack, plan


def _build(
    console: Console,
    flags: Flags,
    stack: str,
    loaded: LoadedStack,
    *,
    builds: Mapping[str, ServiceBuild],
    inputs: Inputs,
) -> Mapping[str, str]:
    if not builds:
        return {}
    from cli.commands.stacks.build import build_images  # noqa: PLC0415 -- few stacks build

    try:
        return build_images(console, flags, builds, inputs, stack)
    except CommandError as error:
        if loaded.project and not flags.is_on("dry-run"):
            _record_failed_build(console, stack, error)
        raise


def _record_failed_build(console: Console, stack: str, error: CommandError) -> None:
    """Only the first line is stored, since the rest may be the build's output."""
    try:
        body = {"Error": error.message.partition("\n")[0]}
        console.engine.post(stack_path(stack, "deployments"), body)
    except (CommandError, DaemonError) as other:
        console.warn(f"warning: the failed build was not recorded: {other.message}")


def _send(console: Console, flags: Flags, stack: str, loaded: LoadedStack, body: Body) -> Any:
    """Upload a project's new data, and then send the deployment; return its plan."""
    nodes: list[str] = []
    if loaded.uploads:
        from cli.commands.stacks.upload import upload_data  # noqa: PLC0415 -- only with new data

        body = body | {"Uploads": [upload.volume for upload in loaded.uploads]}
        if not flags.is_on("dry-run"):
            nodes = upload_data(console, flags, stack, loaded.uploads, body)
    return send_plan(console, flags, stack_path(stack, "deploy"), body, uploaded_to=nodes)


def _load(console: Console, flags: Flags, stack: str, inputs: Inputs) -> tuple[str, LoadedStack]:
    loaded = load_stack(console, flags, inputs, stack)
    if not stack and "name" not in loaded.manifest:
        raise CommandError("the stack has no name: give it as an argument, or set name in the file")
    stack = stack or checked_name(loaded.manifest["name"])
    if loaded.settings is None or not loaded.settings.is_compose:
        return stack, loaded
    from cli.commands.stacks.folder import find_origin  # noqa: PLC0415 -- only for projects

    # Only a command that chooses Compose's meaning names the stack's project.
    origin = find_origin(loaded.settings.directory) if flags.is_on("compose") else ""
    return stack, with_project(
        console, stack, loaded, origin=origin, inputs=inputs, can_upload=True
    )
