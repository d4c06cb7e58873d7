"""Keeps a stack's meaning, its project and the choices about its mounts. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from manager.access.caller import rights_in
from manager.control.deployments.request import Deployment
from manager.control.files.control import delete_file, list_file_users
from manager.store import Transaction, View
from manager.store.stacks.revisions import revisions_of
from manager.store.stacks.state import decode_state
from manager.store.volumes.missing import is_awaited
from manager.store.volumes.replicated.rows import find_volume
from manager.store.volumes.rows import belongs_to, expand_for_slot, list_bindings, list_named
from proto.deployments.projects import (
    FILES,
    HOST,
    MOUNTS_MAX,
    PART_LABEL,
    VOLUME,
    WireMount,
    WireStoredProject,
    is_same_project,
)
from proto.objects import (
    LocalVolume,
    ProjectMount,
    ReplicatedVolume,
    Service,
    StackProject,
    VolumeContent,
    ownership_of,
)
from proto.states import TaskState
from proto.volumes.anonymous import ORIGIN_LABEL

_NO_DATA = frozenset({VolumeContent.EMPTY, VolumeContent.MISSING})


class Verdict(NamedTuple):
    """The project to store, and why the deployment needs a confirmation; "" if it needs none."""

    project: StackProject | None
    question: str = ""
    problems: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


def find_project(view: View, stack: str) -> StackProject | None:
    """Return the project of a stack that has Compose's meaning."""
    revisions = revisions_of(view, stack)
    return revisions[0].project if revisions else None


def describe_project(view: View, stack: str) -> WireStoredProject:
    """Return what a client needs to choose between files and volumes."""
    project, services = find_project(view, stack), list(view.services.find("stack", stack))
    rights = rights_in(view)
    volumes: list[LocalVolume | ReplicatedVolume] = [
        *(row for row in view.table(LocalVolume) if row.content not in _NO_DATA),
        *view.table(ReplicatedVolume),
    ]
    names = {
        row.name
        for row in volumes
        if row.name.startswith(f"{stack}_") and rights.knows("volume", row.collection)
    }
    remembered = [m.place for m in project.mounts if m.kind == VOLUME] if project else []
    return WireStoredProject(
        feature_level=view.feature_level,
        meaning="compose" if project else "stack" if services else "",
        origin=project.origin if project else "",
        mounts=[_describe_mount(view, mount) for mount in project.mounts] if project else [],
        volumes=sorted(names),
        binds={row.spec.name: found for row in services if (found := _list_binds(view, row))},
        read_only_mounts=[
            m.source for m in (project.mounts if project else ()) if not m.follows_mode
        ],
        removed_volumes=sorted({name for name in remembered if not _exists(view, name)}),
    )


def _exists(view: View, name: str) -> bool:
    """Tell whether a volume is on a node, or its tasks wait for its data."""
    return find_volume(view, name) is not None or any(
        (row.content is not VolumeContent.MISSING and row.node_id in view.nodes)
        or is_awaited(view, row)
        for row in list_named(view, name)
    )


def _describe_mount(view: View, mount: ProjectMount) -> WireMount:
    if mount.kind == HOST:
        return WireMount(mount.source, HOST, host_path=mount.place)
    is_whole = all(view.secrets.count("name", part) for part in mount.parts)
    parts = list(mount.parts) if is_whole else []
    if mount.kind == FILES:
        return WireMount(mount.source, FILES, mount.place, mount.subpath, parts=parts)
    return WireMount(mount.source, VOLUME, mount.place, mount.subpath, parts=parts)


def _list_binds(view: View, service: Service) -> dict[str, str]:
    """Return the writable bind mounts by target, unless no task of the service has ever started."""
    states = [task.status.state for task in view.tasks.find("service_id", service.id)]
    has_started = any(s >= TaskState.RUNNING and s is not TaskState.REJECTED for s in states)
    if TaskState.REJECTED in states and not (has_started or service.served_version):
        return {}
    mounts = service.spec.task.container.mounts
    return {m.target: m.source for m in mounts if m.type == "bind" and m.keeps_writes}


def judge_project(view: View, deployment: Deployment) -> Verdict:
    """Compare a deployment's meaning and project with those of its stack."""
    stored, wanted = find_project(view, deployment.stack), deployment.project
    if wanted is None:
        if stored is None or deployment.restores:
            return Verdict(None)
        problem = (
            "it is in Compose mode, but its files were read as docker stack reads them: deploy "
            "it with `swarm up`"
        )
        return Verdict(None, problems=(problem,))
    question = "" if deployment.restores else _find_question(view, stored, deployment)
    problems = list(_find_left_data(view, deployment)) if question else []
    if question and not deployment.is_confirmed:
        problems.append(f"{question}: confirm the change, or choose another name")
    wanted = _mark_modes(stored or StackProject(), wanted)
    return Verdict(_merge(stored or StackProject(), wanted), question, tuple(problems))


def _mark_modes(stored: StackProject, wanted: StackProject) -> StackProject:
    """Let the files of an earlier release stay read-only, until they have been a working copy."""
    earlier = {mount.source for mount in stored.mounts if not mount.follows_mode}
    mounts = (
        replace(m, follows_mode=m.source not in earlier or (m.kind == FILES and bool(m.place)))
        for m in wanted.mounts
    )
    return replace(wanted, mounts=tuple(mounts))


def _merge(stored: StackProject, wanted: StackProject) -> StackProject:
    """Remember the choices for paths that are not mounted now, as those of another profile."""
    sources = {mount.source for mount in wanted.mounts}
    idle = (replace(m, is_used=False, parts=()) for m in stored.mounts if m.source not in sources)
    return StackProject(wanted.origin or stored.origin, (*wanted.mounts, *idle)[:MOUNTS_MAX])


def _find_question(view: View, stored: StackProject | None, deployment: Deployment) -> str:
    stack, wanted = deployment.stack, deployment.project or StackProject()
    if not view.services.count("stack", stack):
        return ""
    if stored is None:
        return f"stack {stack} was deployed as by docker stack, and would change to Compose mode"

    def has_same_files() -> bool:
        texts = decode_state(revisions_of(view, stack)[0].data).compose_files.values()
        return sorted(texts) == sorted(deployment.compose_files.values())

    if is_same_project(stored.origin, wanted.origin, has_same_files):
        return ""
    return f"stack {stack} belongs to another project ({stored.origin or 'a pasted file'})"


def _list_places(deployment: Deployment) -> set[str]:
    specs = deployment.list_specs()
    return {mount.source for spec in specs for mount in spec.task.container.mounts}


def _find_left_data(view: View, deployment: Deployment) -> Iterator[str]:
    """Yield the data that no service would have after another project has taken the stack over."""
    wanted = {row.spec.name: row.spec.task.container for row in deployment.services}
    places = _list_places(deployment) | set(deployment.replaced_binds)
    for service in sorted(view.services.find("stack", deployment.stack), key=lambda s: s.spec.name):
        name = service.spec.name
        if name not in wanted and not deployment.removes(name):
            continue
        empty = {row.name for row, _ in list_bindings(view, service)} - {
            row.name for row, _ in list_bindings(view, service) if row.content not in _NO_DATA
        }
        binds = _list_binds(view, service)
        for mount in service.spec.task.container.mounts:
            if name in wanted and ORIGIN_LABEL in mount.volume_labels:
                continue  # `manager.store.volumes.specs.anonymous_data` carries it over.
            is_volume = mount.type == "volume" and mount.source not in {"", *empty}
            if mount.source not in places and (is_volume or mount.target in binds):
                yield (
                    f"service {name} would leave its data in {mount.source} behind: keep that "
                    f"mount in the file, or first run `swarm service rm {name}`"
                )


def list_left_places(stored: StackProject | None, deployment: Deployment) -> dict[str, str]:
    """Return a message for each volume or path of a project that a deployment does not mount."""
    places = _list_places(deployment) if stored else set()
    return {
        mount.place: f"the data of {mount.source} stays in {noun} {mount.place}, which this "
        "deployment does not mount"
        for mount in (stored.mounts if stored else ())
        if mount.is_used and mount.kind != FILES and mount.place not in {"", *places}
        for noun in ["volume" if mount.kind == VOLUME else "the node's path"]
    }


def find_stranded_volumes(view: View, stack: str) -> Iterator[str]:
    """Yield the data that a new stack would miss, as its predecessor had another collection."""
    rights = rights_in(view)
    for service in sorted(view.services.find("stack", stack), key=lambda row: row.spec.name):
        ownership = ownership_of(service.spec.task)
        for mount in service.spec.task.container.mounts:
            name = expand_for_slot(mount.source, service.spec, service.id, 1)
            rows = [row for row in list_named(view, name) if row.content not in _NO_DATA]
            shown = [row for row in rows if rights.knows("volume", row.collection)]
            is_own = name.startswith(f"{stack}_")
            if is_own and shown and not any(belongs_to(row, ownership) for row in rows):
                yield (
                    f"volume {name} has its data in {shown[0].collection}, but the stack "
                    f"would be in {ownership.collection}: deploy with --collection "
                    f"{shown[0].collection}, or under another name"
                )


def remove_unused_parts(tx: Transaction, stack: str) -> None:
    """Remove the secrets with a project's files that no revision and no service needs."""
    projects = (row.project for row in revisions_of(tx, stack) if row.project)
    needed = {part for project in projects for mount in project.mounts for part in mount.parts}
    unused = [
        row
        for row in tx.secrets.find("stack", stack)
        if PART_LABEL in row.spec.labels and row.spec.name not in needed
        if not list_file_users(tx, row) and rights_in(tx).allows("secret.remove", row.collection)
    ]
    # A revision also has the services that its files left out.
    states = [decode_state(row.data) for row in revisions_of(tx, stack)] if unused else []
    specs = (spec for state in states for spec in state.services.values())
    used = {ref.secret_id for spec in specs for ref in spec.task.container.secrets}
    for row in unused:
        if row.id not in used:
            delete_file(tx, row)
