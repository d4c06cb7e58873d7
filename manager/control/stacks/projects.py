"""Keeps a stack's meaning, its project and the table of its paths. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.access.caller import caller_of, rights_in
from manager.control.deployments.request import Deployment
from manager.control.files.control import delete_file, index_file_users
from manager.store import Transaction, View
from manager.store.stacks.folders import (
    NO_DATA,
    add_uses,
    can_return,
    holds_data,
    list_restorable,
    select_mounted,
)
from manager.store.stacks.revisions import revisions_of
from manager.store.stacks.state import decode_state
from manager.store.volumes.missing import is_awaited
from manager.store.volumes.replicated.rows import find_volume
from manager.store.volumes.resolve import ServiceVolumes
from manager.store.volumes.rows import belongs_to, expand_for_slot, list_bindings, list_named
from proto.deployments.projects import (
    FILES,
    HOST,
    MOUNTS_MAX,
    PART_LABEL,
    VOLUME,
    WireMount,
    WireStoredProject,
    contains_path,
    is_folder_volume,
    is_same_project,
)
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    LeftProject,
    LocalVolume,
    ProjectMount,
    ReplicatedVolume,
    Service,
    StackProject,
    VolumeContent,
    WaitKind,
    ownership_of,
)
from proto.states import TaskState
from proto.volumes.anonymous import ORIGIN_LABEL
from proto.volumes.copies import find_family, is_copy, name_place
from scheduler.filters import may_use_node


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


def read_table(view: View, stack: str) -> tuple[ProjectMount, ...]:
    """Return the rows of a stack's paths, or those that its predecessor has left."""
    project = next((row.project for row in revisions_of(view, stack) if row.project), None)
    if project is None:
        rights, caller = rights_in(view), caller_of(view)
        own = (caller and caller.requested) or rights.default_collection
        left = view.table(LeftProject).find("stack", stack)
        known = [row for row in left if rights.knows("stack", row.collection)]
        known.sort(key=lambda row: (row.collection == own, row.updated_at, row.id))
        mounts = known[-1].mounts if known else ()
    else:
        mounts = project.mounts
    specs = [service.spec for service in view.services.find("stack", stack)]
    return tuple(add_uses(mount, specs) for mount in mounts)


def _list_relevant(view: View, stack: str, restorable: Collection[str]) -> list[ProjectMount]:
    """Leave out the choices that have neither data nor a service."""
    table, names = (
        read_table(view, stack),
        {s.spec.name for s in view.services.find("stack", stack)},
    )
    if find_project(view, stack) is None and (names or not can_return(view, table, restorable)):
        return []
    used = {name_place(row.place) for row in table if row.uses and row.place}
    return [
        row
        for row in table
        if row.is_used
        or name_place(row.place) in used
        or not names.isdisjoint(service for service, _ in row.uses)
        or can_return(view, [row], restorable if row.kind == FILES else ())
    ]


def describe_project(view: View, stack: str) -> WireStoredProject:
    """Return what a client needs to choose between files and volumes."""
    project, services = find_project(view, stack), list(view.services.find("stack", stack))
    rights = rights_in(view)
    volumes: list[LocalVolume | ReplicatedVolume] = [
        *(row for row in view.table(LocalVolume) if row.content not in NO_DATA),
        *view.table(ReplicatedVolume),
    ]
    names = {
        row.name
        for row in volumes
        if row.name.startswith(f"{stack}_") and rights.knows("volume", row.collection)
    }
    restorable = list_restorable(view)
    table = _list_relevant(view, stack, restorable)
    # A new stack fills the volumes that its predecessor has left empty.
    removed = (
        row.place
        for row in table
        if row.kind == VOLUME
        and not (_exists(view, row.place) if project else holds_data(view, row))
    )
    specs = (service.spec.task.container for service in services)
    copies = {find_family(m.source): m.source for spec in specs for m in spec.mounts if is_copy(m)}
    return WireStoredProject(
        feature_level=view.feature_level,
        meaning="compose" if project else "stack" if services else "",
        origin=project.origin if project else "",
        mounts=[_describe_mount(view, row) for row in table],
        volumes=sorted(names),
        binds={row.spec.name: found for row in services if (found := _list_binds(view, row))},
        read_only_mounts=[
            m.source for m in (project.mounts if project else ()) if not m.follows_mode
        ],
        removed_volumes=sorted(set(removed)),
        restorable=sorted(
            {find_family(row.place) for row in table if name_place(row.place) in restorable} - {""}
        ),
        mounted=copies,
        uses={
            row.source: [(name.removeprefix(f"{stack}_"), target) for name, target in row.uses]
            for row in table
        },
        services=sorted(row.spec.name.removeprefix(f"{stack}_") for row in services),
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
    table = read_table(view, deployment.stack)
    deployed = select_mounted(wanted.mounts, [row.spec for row in deployment.services])
    mounts = _merge(table, deployed, deployment, view)
    problems += dict.fromkeys(_find_outdated_services(view, deployment, table, mounts))
    if view.feature_level != FEATURE_LEVEL:
        mounts = tuple(replace(row, uses=()) for row in mounts)
    origin = wanted.origin or (stored.origin if stored else "")
    return Verdict(StackProject(origin, mounts), question, tuple(problems))


def _mark_modes(stored: StackProject, wanted: StackProject) -> StackProject:
    """Let the files of an earlier release stay read-only, until they have been a working copy."""
    earlier = {mount.source for mount in stored.mounts if not mount.follows_mode}
    mounts = (
        replace(m, follows_mode=m.source not in earlier or (m.kind == FILES and bool(m.place)))
        for m in wanted.mounts
    )
    return replace(wanted, mounts=tuple(mounts))


def _merge(
    table: Sequence[ProjectMount], deployed: list[ProjectMount], deployment: Deployment, view: View
) -> tuple[ProjectMount, ...]:
    """Keep the rows and the uses of the services that a deployment leaves alone, and idle rows."""
    names = {row.spec.name for row in view.services.find("stack", deployment.stack)}
    changed = {*(row.spec.name for row in deployment.services), *filter(deployment.removes, names)}

    def identify(row: ProjectMount) -> tuple[str, str]:
        return (name_place(row.place), row.subpath) if row.place else ("", row.source)

    others = {identify(row): tuple(u for u in row.uses if u[0] not in changed) for row in table}
    mounts = [
        replace(row, is_used=True, uses=tuple(sorted({*row.uses, *others.get(identify(row), ())})))
        for row in deployed
    ]
    # A renamed folder has taken its place along.
    sources, places = {row.source for row in mounts}, set(map(identify, mounts))
    for row in sorted(table, key=lambda row: not row.place):
        if row.source not in sources and identify(row) not in places:
            uses = others[identify(row)]
            is_used = row.is_used and any(service in names for service, _ in uses)
            mounts.append(replace(row, is_used=is_used, parts=row.parts * is_used, uses=uses))
    return tuple(mounts[: 2 * MOUNTS_MAX])


def _find_outdated_services(
    view: View,
    deployment: Deployment,
    table: Sequence[ProjectMount],
    mounts: Sequence[ProjectMount],
) -> Iterator[str]:
    """Yield the services that a deployment leaves alone, and that would miss one of its volumes."""
    deployed = {row.spec.name for row in deployment.services}
    names = {row.spec.name for row in view.services.find("stack", deployment.stack)}
    for name in sorted(name for name in names - deployed if not deployment.removes(name)):
        own = [row for row in table if any(use[0] == name for use in row.uses)]
        places = {"", *(name_place(row.place) for row in own)}
        for new in (row for row in mounts if any(use[0] in deployed for use in row.uses)):
            was_there = any(
                name_place(row.place) == name_place(new.place) and row.uses for row in table
            )
            for row in () if was_there or name_place(new.place) in places else own:
                if contains_path(row.source, new.source) or (
                    not row.place and contains_path(new.source, row.source)
                ):
                    both = sorted({name, *deployed.intersection(use[0] for use in new.uses)})
                    short = " ".join(key.removeprefix(f"{deployment.stack}_") for key in both)
                    yield (
                        f"service {name} mounts {row.source}, and would not see what tasks write "
                        f"to {new.source}: remove it, or deploy them together and with the files "
                        f"of both, as by `swarm up --no-start {short}`"
                    )


def find_split_services(before: View, after: View, stack: str) -> Iterator[str]:
    """Yield the services whose new mounts are on several nodes, so that no task could start."""
    for service in sorted(after.services.find("stack", stack), key=lambda row: row.spec.name):
        former = before.services.get(service.id)
        had = {name_place(m.source) for m in former.spec.task.container.mounts} if former else set()
        names = {mount.source for mount in service.spec.task.container.mounts}
        new = (name for name in names if name_place(name) not in had)
        if len(names) > 1 and any(is_folder_volume(stack, name) for name in new):
            volumes = ServiceVolumes(after, service)
            for wait in (volumes.resolve(slot).wait for slot in volumes.slots[:1]):
                if wait is not None and wait.kind is WaitKind.VOLUMES_APART:
                    yield f"service {service.spec.name}: its tasks would be {wait.reason}"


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
            row.name for row, _ in list_bindings(view, service) if row.content not in NO_DATA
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


def find_stranded_volumes(view: View, deployment: Deployment) -> Iterator[str]:
    """Yield the data that a new stack would miss, as its predecessor had another collection.

    A caller who may not see a volume learns only what its node would say to the first task.
    """
    rights, stack = rights_in(view), deployment.stack
    for service in sorted(view.services.find("stack", stack), key=lambda row: row.spec.name):
        ownership = ownership_of(service.spec.task)
        for mount in service.spec.task.container.mounts:
            name = expand_for_slot(mount.source, service.spec, service.id, 1)
            rows = [row for row in list_named(view, name) if row.content not in NO_DATA]
            if not name.startswith(f"{stack}_") or any(belongs_to(r, ownership) for r in rows):
                continue
            shown = [row for row in rows if rights.knows("volume", row.collection)]
            nodes = filter(None, (view.nodes.get(row.node_id) for row in rows))
            if not shown and any(may_use_node(service.spec.task, node) for node in nodes):
                yield f"the volume name {name} is taken: choose another name for the stack"
            elif shown and deployment.project:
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
        if rights_in(tx).allows("secret.remove", row.collection)
    ]
    users = index_file_users(tx) if unused else {}
    unused = [row for row in unused if row.id not in users]
    # A revision also has the services that its files left out.
    states = [decode_state(row.data) for row in revisions_of(tx, stack)] if unused else []
    specs = (spec for state in states for spec in state.services.values())
    used = {ref.secret_id for spec in specs for ref in spec.task.container.secrets}
    for row in unused:
        if row.id not in used:
            delete_file(tx, row)
