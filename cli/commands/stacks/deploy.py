"""`swarm stack deploy`: the client resolves files and variables, and the leader does the rest."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache, partial
from typing import TYPE_CHECKING, Any, NamedTuple

from cli.commands.stacks.files import LoadedStack, load_stack, with_builds
from cli.commands.stacks.finding import find_files, lacks_files
from cli.commands.stacks.inputs import Inputs
from cli.commands.stacks.naming import check_files, check_name, split_words
from cli.commands.stacks.objects import checked_name, stack_filter, stack_path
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
from cli.plans.partial import Selection, choose_part, list_volumes
from cli.program import Console
from stack.conversion.hostaccess import allowable
from stack.conversion.requests import Body, Conversion
from stack.conversion.warnings import warnings_of

if TYPE_CHECKING:
    from stack.builds import ServiceBuild


_WHOLE = Selection()


class Prepared(NamedTuple):
    """A stack whose files are read and converted, and the images that are still to be built."""

    stack: str
    loaded: LoadedStack
    conversion: Conversion
    builds: Mapping[str, ServiceBuild]


def deploy(console: Console, flags: Flags, stack: str, selection: Selection = _WHOLE) -> None:
    """Deploy the files as a stack, or say what that would change; "" means their `name`."""
    if stack:
        checked_name(stack)
    if flags.text("resolve-image") not in {"", ALWAYS, CHANGED, NEVER}:
        raise CommandError(f"Invalid option {flags.text('resolve-image')} for flag --resolve-image")
    if flags.is_on("may-start"):
        _complete_folder(console, flags, stack or "".join(selection.names[:1]))
    if flags.is_on("watch"):
        _watch(console, flags, stack, selection)
    else:
        _deploy(console, flags, stack, selection, Inputs())


def _complete_folder(console: Console, flags: Flags, stack: str) -> None:
    if lacks_files(flags):
        from cli.commands.stacks.starter import start_project  # noqa: PLC0415 -- only then

        start_project(console, flags, stack)
    elif "route" in flags:
        raise CommandError(
            "--route is for a folder without a compose file: use the label swarm.route"
        )


def _watch(console: Console, flags: Flags, stack: str, selection: Selection) -> None:
    from cli.commands.stacks.watch import watch  # noqa: PLC0415 -- only for watching

    if flags.is_on("dry-run"):
        raise CommandError("--watch cannot be combined with --dry-run")
    if any(STDIN in given.split(",") for given in flags.many("compose-file")):
        raise CommandError("--watch needs compose files that it can read again, not standard input")
    once = partial(_deploy, console, flags, stack, selection)
    watch(console, lambda inputs: follow_plan(console, *once(inputs)))


def prepare_deployment(
    console: Console, flags: Flags, stack: str, selection: Selection, inputs: Inputs
) -> Prepared:
    """Read and convert the files, and print the warnings about them."""
    stack, loaded = _load(console, flags, stack, selection, inputs)
    loaded, builds = with_builds(stack, loaded)
    if "images-from" in flags:
        loaded, builds = _take_images(console, flags, loaded), {}
    allowed: list[str] = []
    if allowable(loaded.manifest["services"].values()):
        cluster = console.engine.get("/swarm")["Spec"]
        allowed = (cluster.get("Orchestration") or {}).get("Allowed") or []
    conversion = Conversion(stack, loaded.manifest, allowed)
    for warning in warnings_of(loaded.manifest, allowed):
        console.warn(warning)
    return Prepared(stack, loaded, conversion, builds)


def _take_images(console: Console, flags: Flags, loaded: LoadedStack) -> LoadedStack:
    from stack.promotion import take_images  # noqa: PLC0415 -- only then

    if flags.has_any("watch", "pull"):
        raise CommandError("--images-from cannot be combined with --watch or --pull")
    other = checked_name(flags.text("images-from"))
    running = console.engine.get("/services", stack_filter(other))
    return loaded._replace(manifest=take_images(loaded.manifest, other, running))


def _deploy(
    console: Console, flags: Flags, stack: str, selection: Selection, inputs: Inputs
) -> tuple[str, Mapping[str, Any]]:
    """Deploy once; return the stack's name and the plan."""
    stack, loaded, conversion, builds = prepare_deployment(console, flags, stack, selection, inputs)
    needed = _list_needed_builds(stack, loaded, builds)
    if needed and flags.is_on("no-build"):
        raise CommandError(
            f"service {min(needed)} has to be built: leave out --no-build, since an unchanged "
            "build comes from the cache, or give it an image and pull_policy: missing"
        )
    if loaded.project:
        loaded = review_project(console, flags, stack, loaded, conversion, builds=builds)

    build = cache(partial(_build, console, flags, stack, loaded, builds=needed, inputs=inputs))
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
        deployed = [row["Name"] for row in plan["Services"]]
        report_services(console, stack, deployed, {*reported, *loaded.part.deferred})
    return stack, plan


def _list_needed_builds(
    stack: str, loaded: LoadedStack, builds: Mapping[str, ServiceBuild]
) -> dict[str, ServiceBuild]:
    """Return the builds of the services that are deployed, and those that they begin with."""
    names = [name for name in builds if f"{stack}_{name}" not in loaded.part.deferred]
    for name in names:
        names += [other for other in builds[name].after if other not in names]
    return {name: build for name, build in builds.items() if name in names}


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
    mounted = list_volumes(service["Spec"] for service in body["Services"])
    if uploads := [
        row for row in loaded.uploads if row.volume in mounted or not loaded.part.deferred
    ]:
        from cli.commands.stacks.upload import upload_data  # noqa: PLC0415 -- only with new data

        body = body | {"Uploads": [upload.volume for upload in uploads]}
        if not flags.is_on("dry-run"):
            nodes = upload_data(console, flags, stack, uploads, body)
    return send_plan(console, flags, stack_path(stack, "deploy"), body, uploaded_to=nodes)


def _load(
    console: Console, flags: Flags, named: str, selection: Selection, inputs: Inputs
) -> tuple[str, LoadedStack]:
    found = find_files(flags, inputs)
    if not (named or selection.run):
        named, names = split_words(console, found, selection.names)
        selection = selection._replace(names=names)
    loaded = load_stack(console, flags, inputs, named, found=found, services=selection.names)
    if not named and "name" not in loaded.manifest:
        raise CommandError("the stack has no name: give it as an argument, or set name in the file")
    stack = checked_name(named or loaded.manifest["name"])
    check_files(console, found, stack, loaded)
    if loaded.settings is None or not loaded.settings.is_compose:
        return stack, loaded
    from cli.commands.stacks.origin import find_origin  # noqa: PLC0415 -- only for projects

    # Only a command that chooses Compose's meaning names the stack's project.
    origin = find_origin(found.directory) if flags.is_on("compose") else ""
    if origin and not named:
        check_name(console, found, stack, origin)
    deployed = console.engine.get("/services", stack_filter(stack)) if selection.needs_state else ()
    part = choose_part(stack, loaded.manifest["services"], selection, deployed)
    loaded = loaded._replace(part=part)
    return stack, with_project(
        console, stack, loaded, origin=origin, inputs=inputs, can_upload=True
    )
