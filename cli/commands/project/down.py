"""The command `swarm down`."""

from __future__ import annotations

import sys
import time
from collections.abc import Collection, Iterator, Sequence
from http import HTTPStatus

from cli.commands import common, habits
from cli.commands.project.folder import find_folder
from cli.commands.project.locating import FILE, LOCATING, Project, open_project
from cli.commands.project.timeout import TIMEOUT, check_timeout
from cli.commands.stacks.objects import stack_filter
from cli.commands.stacks.stack import REMOVE, is_followed, remove_objects
from cli.commands.volumetrash import print_removal
from cli.connection.choice import chosen_context
from cli.connection.endpoint import DEFAULT_CONTEXT
from cli.connection.transport import filters, quoted
from cli.errors import CommandError, DaemonError, DeclinedError, joined
from cli.parsing.flags import Flag, Flags
from cli.plans.partial import Extent, limit_volumes, read_extent
from cli.plans.projects import (
    IN_USE,
    SHARED,
    StackVolume,
    choose_volumes,
    convert_volume,
    divide_folders,
    list_dependents,
)
from cli.program import Console, Spec
from proto.deployments.projects import is_folder_volume
from proto.errors import InvalidError, SwarmError
from proto.volumes.copies import name_place
from proto.volumes.trashwire import TRASH_PATH

RELEASE_SECONDS_MAX = 30.0
"""How long a node may take to remove the containers of tasks that have ended."""
_RESET = Flag("reset-folders", "", "Also put the data of its mounted folders into the trash")
_TASK_LABEL = "com.docker.swarm.task.id"


def _down(console: Console, flags: Flags, arguments: list[str]) -> None:
    whole = open_project(console, flags)
    stack, cluster = whole.stack, _name_cluster(console)
    extent = _find_extent(console, flags, whole, arguments)
    services = {
        name: row for name, row in whole.services.items() if extent.has(row["Spec"]["Name"])
    }
    project, others = whole._replace(services=services), whole.services.keys() - services.keys()
    check_timeout(console, flags, services.values())
    takes_volumes = flags.is_on("volumes") or flags.is_on(_RESET.name)
    volumes = _plan_volumes(console, flags, whole, extent) if takes_volumes else []
    parts = list(_describe_objects(console, project, is_whole=not others))
    trashed = [volume for volume in volumes if not volume.kept_because]
    if parts or trashed:
        console.line(f"This removes {'a part of ' * bool(others)}stack {stack} from {cluster}:")
        console.write("".join(f"  {part}\n" for part in (*parts, *_describe_volumes(trashed))))
    else:
        console.line(f"Stack {stack} has nothing to remove on {cluster}.")
    if others and not arguments:
        names = ", ".join(sorted(others))
        console.line(f"Services of other files are kept, unless you add --remove-orphans: {names}")
    if not takes_volumes:
        console.line("Its volumes are kept.")
    for name, reason in sorted({(v.name, v.kept_because) for v in volumes if v.kept_because}):
        console.line(f"Volume {name} is kept: {reason}")
    if flags.is_on("dry-run"):
        return
    if (parts or trashed) and not flags.is_on("yes"):
        _confirm(console, stack)
    if parts:
        _remove_services(console, project, is_whole=not others)
    if takes_volumes:
        _remove_volumes(console, flags, project, volumes)


def _confirm(console: Console, stack: str) -> None:
    console.write("Go on? [y/N] ")
    console.flush()
    if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
        console.line("")
        raise DeclinedError(f"stack {stack} was not changed: confirm with --yes")


def _remove_services(console: Console, project: Project, *, is_whole: bool) -> None:
    stack, services = project.stack, list(project.services.values())
    if is_whole:
        REMOVE.run(console, Flags(wait=True), [stack])
        return
    remove_objects(console, stack, {"service": services})
    ids = {row["ID"] for row in services}
    common.await_end(console, stack_filter(stack), f"its containers of {stack}", services=ids)


def _find_extent(console: Console, flags: Flags, project: Project, names: Sequence[str]) -> Extent:
    """Return what the arguments name, or else what the files have; without files, everything."""
    extent, stack = Extent(), project.stack
    if project.folder or FILE.name in flags:
        folder = project.folder or find_folder(flags)
        assert folder is not None, "a file that is named and missing is an error"
        try:
            extent = read_extent(stack, folder.survey(console))
        except InvalidError as error:
            hint = f"To remove the whole stack without its files, run swarm down -p {stack}"
            raise CommandError(f"{error.message}\n{hint}") from error
    if names:
        chosen = list_dependents(stack, project.select(names).values(), project.services.values())
        return extent._replace(services={row["Spec"]["Name"] for row in chosen}, volumes=())
    return extent._replace(services=None) if flags.is_on("remove-orphans") else extent


def _name_cluster(console: Console) -> str:
    context = chosen_context(console.host, console.context, console.warn)
    name = "" if context == DEFAULT_CONTEXT else f" {context}"
    return f"the cluster{name} at {console.engine.endpoint.host}"


def _describe_objects(console: Console, project: Project, *, is_whole: bool) -> Iterator[str]:
    if project.services:
        yield f"services{', with their revisions' * is_whole}: {', '.join(project.services)}"
    if not is_whole:
        return
    query, kinds = stack_filter(project.stack), ("networks", "secrets", "configs")
    answers = {kind: console.engine.ask(f"/{kind}", query) for kind in kinds}
    follows_git = is_followed(console, project.stack)
    for kind, answer in answers.items():
        if found := answer():
            yield f"{kind}: {len(found)}"
    if follows_git:
        yield "the deployments from its git repository"


def _describe_volumes(volumes: Collection[StackVolume]) -> Iterator[str]:
    for is_mount, words in ((False, "into the trash"), (True, "whose data stays where it is")):
        if names := sorted({volume.name for volume in volumes if volume.is_mount == is_mount}):
            yield f"volumes, {words}: {', '.join(names)}"


def _list_volumes(console: Console) -> tuple[list[StackVolume], set[str]]:
    """Return the volumes of all nodes, and the IDs of the nodes that have not answered."""
    found = console.engine.get("/volumes", {"node": "*"})["Volumes"] or ()
    silent = set(filter(None, console.engine.unreachable_nodes.split(",")))
    return list(dict.fromkeys(map(convert_volume, found))), silent


def _plan_volumes(
    console: Console, flags: Flags, project: Project, extent: Extent
) -> list[StackVolume]:
    """Return the stack's volumes.

    Raises:
        CommandError: one of them cannot go into the trash now.
    """
    listed, silent = _list_volumes(console)
    volumes = choose_volumes(
        project.stack, listed, console.engine.get("/services"), extent.external
    )
    volumes = limit_volumes(volumes, project.services.values(), extent)
    rows = project.fetch_stored()["Mounts"] if volumes else ()
    places = {name_place(row["Volume"]) for row in rows}

    def is_folder(name: str) -> bool:
        is_declared = name in extent.volumes
        return name_place(name) in places or (
            is_folder_volume(project.stack, name) and not is_declared
        )

    volumes = divide_folders(
        volumes,
        is_folder,
        takes_named=flags.is_on("volumes"),
        takes_folders=flags.is_on(_RESET.name),
    )
    for volume in volumes:
        if volume.node_id in silent and not volume.kept_because:
            node = common.node_names(console).get(volume.node_id, volume.node_id)
            raise CommandError(
                f"nothing was removed: volume {volume.name} is on node {node}, which does not "
                "respond; bring it back or remove it, or leave out --volumes"
            )
    _require_trash(console, [v for v in volumes if not (v.kept_because or v.is_mount)])
    return volumes


def _require_trash(console: Console, volumes: Collection[StackVolume]) -> None:
    for node_id, name in {volume.node_id: volume.name for volume in volumes}.items():
        if not console.engine.get(TRASH_PATH, {"node": node_id or None})["KeptSeconds"]:
            raise CommandError(
                f"nothing was removed: volume {name} would be deleted for good, since the trash "
                "is off or its disk is nearly full; run swarm down, and then "
                "swarm volume rm --purge"
            )


def _remove_volumes(
    console: Console, flags: Flags, project: Project, planned: Sequence[StackVolume]
) -> None:
    """Remove the volumes that the user has agreed to, and those that tasks have made since."""
    listed, silent = _list_volumes(console)
    kept = {volume.name for volume in planned if volume.kept_because}
    agreed = {(volume.node_id, volume.name) for volume in planned if not volume.kept_because}
    errors: list[SwarmError] = []
    for volume in listed:
        is_new = volume.stack == project.stack and volume.name in _list_sources(project)
        is_folder = is_folder_volume(project.stack, volume.name)
        is_new = is_new and flags.is_on(_RESET.name if is_folder else "volumes")
        if volume.name in kept or not (is_new or (volume.node_id, volume.name) in agreed):
            continue
        try:
            is_remote = volume.is_remote and not volume.is_mount
            if is_remote or volume.state == IN_USE or not _remove_volume(console, volume):
                console.line(f"Volume {volume.name} is kept: {SHARED}")
        except DaemonError as error:
            errors.append(CommandError(f"volume {volume.name} was not removed: {error.reason}"))
    if errors:
        raise joined(errors)
    if silent:
        console.warn("warning: some nodes did not respond, but none is known to have a volume")


def _list_sources(project: Project) -> set[str]:
    return {
        mount.get("Source", "")
        for service in project.services.values()
        for mount in service["Spec"]["TaskTemplate"]["ContainerSpec"].get("Mounts") or ()
        if (mount.get("VolumeOptions") or {}).get("Labels")
    }


def _remove_volume(console: Console, volume: StackVolume) -> bool:
    """Put a volume into the trash, unless a standalone container has it."""
    place = {"node": volume.node_id or None}
    deadline = console.monotonic + RELEASE_SECONDS_MAX
    while True:
        try:
            query = {**place, "report": "1", "force": "true"}
            removal = console.engine.delete(f"/volumes/{quoted(volume.name)}", query)
        except DaemonError as error:
            if error.status != HTTPStatus.CONFLICT or console.monotonic > deadline:
                raise
        else:
            console.line(f"Removing volume {volume.name}")
            print_removal(console, volume.name, removal)
            return True
        query = {**place, "all": "1", "filters": filters({"volume": [volume.name]})}
        users = console.engine.get("/containers/json", query)
        if any(_TASK_LABEL not in (user["Labels"] or ()) for user in users):
            return False
        time.sleep(common.POLL_SECONDS)


DOWN = Spec(
    _down,
    (
        *LOCATING,
        Flag("dry-run", "", "Only show what would be removed"),
        Flag("remove-orphans", "", "Also remove the stack's services that are not in the files"),
        _RESET,
        TIMEOUT,
        Flag("volumes", "", "Also put its named and anonymous volumes into the trash", "v"),
        Flag("yes", "", "Do not ask for a confirmation", "y"),
    ),
    "[OPTIONS] [SERVICE...]",
    most=None,
    habits=habits.DOWN,
)
