"""Decides the order of a project's services, and which volumes are its own. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any, NamedTuple

from cli.errors import CommandError
from proto.parsing.names import NAMESPACE_LABEL
from proto.services import choices
from proto.services.choices import RUN_LABEL
from proto.services.dependencies import dependencies_of

IN_USE = "in use"
SHARED = "it is shared"
_FOLDER = "it is a folder of the project, which only --reset-folders removes"
_NAMED = "it is no folder of the project, so only --volumes removes it"
_EXTERNAL = "it is external"
_REMOTE = "its data is outside the cluster's disks"
_FOREIGN = "this stack has not created it"


def is_job(service: Any) -> bool:
    """Tell whether the JSON of a service is that of a job."""
    modes = service["Spec"].get("Mode") or {}
    return any(modes.get(mode) is not None for mode in ("ReplicatedJob", "GlobalJob"))


def is_stopped(service: Any) -> bool:
    """Tell whether a user has stopped a service, and not scaled it up since."""
    replicated = (service["Spec"].get("Mode") or {}).get("Replicated") or {}
    return choices.is_stopped(service["Spec"].get("Labels") or {}) and not replicated.get(
        "Replicas"
    )


def is_idle(service: Any) -> bool:
    """Tell whether a service is stopped, or has no replicas."""
    replicated = (service["Spec"].get("Mode") or {}).get("Replicated") or {}
    return is_stopped(service) or replicated.get("Replicas") == 0


def is_unstarted(service: Any) -> bool:
    """Tell whether a service has no replicas, not even for `start`, as after a first `run`."""
    return is_idle(service) and not is_stopped(service)


def mark_stopped(spec: Any) -> None:
    """Make a spec that of a stopped service.

    Raises:
        CommandError: it is a job.
    """
    if is_job({"Spec": spec}):
        raise CommandError(
            f"service {spec['Name']} is a job and runs to completion: to stop it now, remove it "
            f"with swarm service rm {spec['Name']}"
        )
    modes, labels = spec.get("Mode") or {}, spec.get("Labels") or {}
    is_global = modes.get("Global") is not None
    replicas = 0 if is_global else (modes.get("Replicated") or {}).get("Replicas", 1)
    if replicas or choices.STOPPED.label not in labels:
        spec["Labels"] = {**labels, choices.STOPPED.label: str(replicas)}
    if not is_global:
        spec["Mode"] = {"Replicated": {"Replicas": 0}}


def list_differences(changes: Iterable[Any]) -> dict[str, str]:
    """Return how a plan changes what the tasks of each service get, by its name."""
    found = {}
    for change in changes:
        details = change.get("Details") if change.get("ReplacesTasks") else None
        if change["Kind"] == "service" and change["Action"] == "create":
            found[change["Name"]] = "it is new"
        elif change.get("NewContents"):
            found[change["Name"]] = "its files have changed"
        elif details:
            # Only the key, since a value may be a password.
            keys = dict.fromkeys(line.partition(":")[0].strip() for line in details)
            found[change["Name"]] = ", ".join(keys)
    return found


def is_completed(service: Any) -> bool:
    """Tell whether a job or a one-off service has done its work."""
    status = service["ServiceStatus"]
    return bool(status.get("CompletedTasks")) and not status["RunningTasks"]


def order_services(stack: str, services: Iterable[Any]) -> list[list[Any]]:
    """Return services in rounds, each after those that it depends on. A cycle is one round."""
    left, rounds = {service["Spec"]["Name"]: service for service in services}, []
    while left:
        free = [
            name
            for name, service in left.items()
            if not any(
                other in left or f"{stack}_{other}" in left
                for other in dependencies_of(service["Spec"].get("Labels") or {})
            )
        ]
        rounds.append([left.pop(name) for name in free or list(left)])
    return rounds


def list_dependencies(stack: str, service: Any, services: Iterable[Any]) -> list[Any]:
    """Return the services that one depends on, also through others, sorted by name."""
    left = {other["Spec"]["Name"]: other for other in services if other["ID"] != service["ID"]}
    found = [service]
    for dependent in found:
        names = dependencies_of(dependent["Spec"].get("Labels") or {})
        others = [left.pop(f"{stack}_{name}", None) or left.pop(name, None) for name in names]
        found += filter(None, others)
    return sorted(found[1:], key=lambda other: other["Spec"]["Name"])


def list_dependents(stack: str, chosen: Iterable[Any], services: Collection[Any]) -> list[Any]:
    """Return some services, and those that depend on them, also through others."""
    ids = {service["ID"] for service in chosen}
    return [
        service
        for service in services
        if any(row["ID"] in ids for row in (service, *list_dependencies(stack, service, services)))
    ]


class StackVolume(NamedTuple):
    """A volume, as `down --volumes` sees it.

    Attributes:
        node_id: "" for a replicated volume.
        stack: the stack that has created it.
        is_remote: whether it has a plugin or mount options, so that the trash would not keep it.
        is_mount: whether those options name a device or a share, whose data a removal leaves.
        state: `IN_USE` if `users` mount it; otherwise they once did.
        kept_because: "" if it is to be removed.
    """

    name: str
    node_id: str = ""
    stack: str = ""
    is_remote: bool = False
    is_mount: bool = False
    state: str = ""
    users: tuple[str, ...] = ()
    kept_because: str = ""


def convert_volume(volume: Any) -> StackVolume:
    """Read a row of the list of all nodes' volumes."""
    is_replicated, use = volume["Driver"] == "replicated", volume.get("Use") or {}
    return StackVolume(
        name=volume["Name"],
        node_id="" if is_replicated else volume["NodeID"],
        stack=(volume.get("Labels") or {}).get(NAMESPACE_LABEL, ""),
        is_remote=not is_replicated
        and (volume["Driver"] != "local" or bool(volume.get("Options"))),
        is_mount=volume["Driver"] == "local" and "device" in (volume.get("Options") or ()),
        state=use.get("State", ""),
        users=tuple(use.get("Services") or ()),
    )


def choose_volumes(
    stack: str, volumes: Iterable[StackVolume], services: Iterable[Any], external: Collection[str]
) -> list[StackVolume]:
    """Return the volumes that concern a stack, each with the reason to keep it if there is one.

    Args:
        stack: the stack's name.
        volumes: those of all nodes.
        services: the JSON of all services, also of other stacks.
        external: the names that the project's files call external.
    """
    own, declared, borrowed, shared = set[str](), set[str](), set(external), set[str]()
    for service in services:
        container = service["Spec"]["TaskTemplate"].get("ContainerSpec") or {}
        run_of = (container.get("Labels") or {}).get(RUN_LABEL)  # A run goes with its service.
        is_own = (service["Spec"].get("Labels") or {}).get(NAMESPACE_LABEL, run_of) == stack
        if is_own:
            own.add(service["Spec"]["Name"])
        for name, is_declared in _list_mounts(service):
            (shared if not is_own else declared if is_declared else borrowed).add(name)

    def find_reason(volume: StackVolume) -> str:
        if volume.name in borrowed:
            return _EXTERNAL
        if volume.name in shared or (volume.state == IN_USE and not own.issuperset(volume.users)):
            return SHARED
        is_taken = not volume.stack and volume.name in declared and own.intersection(volume.users)
        if volume.stack != stack and not is_taken:
            return _FOREIGN
        return _REMOTE if volume.is_remote and not volume.is_mount else ""

    return [
        volume._replace(kept_because=find_reason(volume))
        for volume in volumes
        if volume.stack == stack
        or own.intersection(volume.users)
        or (not volume.stack and volume.name.startswith(f"{stack}_"))
    ]


def divide_folders(
    volumes: Iterable[StackVolume],
    is_folder: Callable[[str], bool],
    *,
    takes_named: bool,
    takes_folders: bool,
) -> list[StackVolume]:
    """Keep the volumes of a project's folders, or the others, unless both were asked for."""
    reasons = {True: _FOLDER * (not takes_folders), False: _NAMED * (not takes_named)}
    return [
        volume._replace(kept_because=volume.kept_because or reasons[is_folder(volume.name)])
        for volume in volumes
    ]


def _list_mounts(service: Any) -> Iterator[tuple[str, bool]]:
    """Yield the name of each mounted volume, and whether a stack declares it."""
    for mount in (service["Spec"]["TaskTemplate"].get("ContainerSpec") or {}).get("Mounts") or ():
        if mount.get("Type") == "volume" and mount.get("Source"):
            labels = (mount.get("VolumeOptions") or {}).get("Labels") or {}
            yield mount["Source"], NAMESPACE_LABEL in labels
