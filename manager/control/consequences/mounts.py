"""Finds the data that a service no longer mounts after a change. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.control.consequences.change import Change
from manager.control.deployments.drift import FOUND, is_rolled_back
from manager.store import View
from manager.store.stacks.revisions import revisions_of
from manager.store.stacks.state import decode_state
from manager.store.volumes import rows
from manager.store.volumes.affinity import is_mount_bound
from manager.store.volumes.anonymous import get_origin
from manager.store.volumes.replicated.rows import find_mounted
from manager.store.volumes.slots import has_run
from manager.store.volumes.specs.anonymous_data import judge_left_data
from proto.containers.archives import ARCHIVES_LABEL, parse_archives
from proto.databases.detection import is_database_mount
from proto.deployments.projects import is_folder_volume
from proto.objects import Mount, ReplicatedMode, Service, ServiceSpec, VolumeContent
from proto.parsing.names import NAMESPACE_LABEL, clean_target
from proto.services.consequences import Consequence, Grade, Harm
from proto.volumes.copies import name_place
from scheduler import volumes_on_nodes

NO_DATA = frozenset({VolumeContent.EMPTY, VolumeContent.MISSING})


def has_data(view: View, service: Service, mount: Mount) -> bool:
    """Tell whether a service may have written something to a mount."""
    if mount.is_unwritten:
        return False
    if mount.source in volumes_on_nodes(service.spec.task) and not find_mounted(view, mount):
        return any(
            (binding.template or row.name) == mount.source and row.content not in NO_DATA
            for row, binding in rows.list_bindings(view, service)
            if binding.slots
        )
    tasks = view.tasks.find("service_id", service.id)
    is_stopped = service.spec.mode == ReplicatedMode(replicas=0)
    return bool(service.served_version) or is_stopped or any(map(has_run, tasks))


def find_dropped_mounts(change: Change) -> Iterator[Consequence]:
    """Yield the volumes and paths with data that no service of the change mounts any more."""
    deployment, folders = change.deployment, {name_place(row.place) for row in change.folders}
    mounted = {m.source for row in change.list_remaining() for m in row.spec.task.container.mounts}
    deployed: dict[str, ServiceSpec] | None = None
    for old, new in change.list_updated():
        name, container = new.spec.name, old.spec.task.container
        if deployment is None and (lost := _find_lost_project(change.before, old, new)):
            yield Consequence(Harm.LEAVE_DATA, Grade.REFUSAL, lost, name)
            continue
        for mount in container.mounts:
            is_kept = mount.keeps_writes and mount.source not in {"", *mounted}
            if not is_kept or not is_mount_bound(mount) or get_origin(mount):
                continue
            if name_place(mount.source) in folders or not has_data(change.before, old, mount):
                continue
            deployed = _read_deployed(change) if deployed is None else deployed
            noun = "volume" if mount.type == "volume" else "the node's path"
            text = f"service {name}: the data at {mount.target} stays in {noun} {mount.source}"
            if name in deployed and _is_by_hand(change.before, old, deployed[name], mount):
                text += ", which was mounted by hand and is not in the file: add it there"
                yield Consequence(Harm.LEAVE_DATA, Grade.REFUSAL, text, name)
            elif mount.type == "volume" or is_database_mount(container, mount):
                text += ", which it no longer mounts"
                yield Consequence(Harm.LEAVE_DATA, Grade.QUESTION, text, name)


def _is_by_hand(view: View, service: Service, deployed: ServiceSpec, mount: Mount) -> bool:
    """Tell whether a mount is from no deployment. A rollback brings back those of an older one."""
    if _has_source(deployed, mount):
        return False
    stack = service.spec.labels.get(NAMESPACE_LABEL, "")
    older = revisions_of(view, stack)[1:] if is_rolled_back(service) else ()
    states = (decode_state(row.data) for row in older if row.description != FOUND)
    specs = (state.services.get(service.spec.name) for state in states)
    return not any(spec is not None and _has_source(spec, mount) for spec in specs)


def _has_source(spec: ServiceSpec, mount: Mount) -> bool:
    return any(other.source == mount.source for other in spec.task.container.mounts)


def _read_deployed(change: Change) -> dict[str, ServiceSpec]:
    """Return the specs of the last deployment, if this is another that is no rollback."""
    if change.deployment is None or change.is_rollback:
        return {}
    last = revisions_of(change.before, change.deployment.stack)[:1]
    return {name: spec for row in last for name, spec in decode_state(row.data).services.items()}


def _find_lost_project(view: View, old: Service, new: Service) -> str:
    """Say so if an update reads a project's file as `docker stack deploy` does."""
    first, second = old.spec.task.container, new.spec.task.container
    stack = old.spec.labels.get(NAMESPACE_LABEL, "")
    if (first.mounts, first.labels) == (second.mounts, second.labels):
        return ""
    if not any(row.project for row in revisions_of(view, stack)[:1]):
        return ""
    own = {clean_target(mount.target) for mount in first.mounts if mount.type == "volume"}
    if ARCHIVES_LABEL in first.labels:
        own.update(clean_target(archive.target) for archive in parse_archives(first.labels))
    sources = {mount.source for mount in second.mounts}
    lost = [
        *(m.target for m in second.mounts if m.type == "bind" and clean_target(m.target) in own),
        *(
            mount.target
            for mount in first.mounts
            if get_origin(mount) and mount.source not in sources and has_data(view, old, mount)
        ),
    ]
    if not lost:
        return ""
    return (
        f"service {new.spec.name} would lose sight of its data at {lost[0]}, since stack {stack} "
        "was deployed with `swarm up`, which keeps a project's folders in volumes: use that again"
    )


def find_abandoned_folders(change: Change) -> Iterator[Consequence]:
    """Yield the data folders of a removed project, whose services come back with bind mounts."""
    if change.deployment is not None and change.deployment.project is not None:
        return
    for old, new in change.list_changed():
        mounts = new.spec.task.container.mounts
        if old is not None or not any(m.type == "bind" and m.keeps_writes for m in mounts):
            continue
        stack, sources = new.spec.labels.get(NAMESPACE_LABEL, ""), {m.source for m in mounts}
        for row, _ in rows.list_bindings(change.before, new):
            is_left = row.name not in sources and row.content not in NO_DATA and not row.target
            if is_left and is_folder_volume(stack, row.name):
                text = (
                    f"service {new.spec.name} would not get its data in volume {row.name}, since "
                    f"stack {stack} was deployed with `swarm up`, which keeps a project's folders "
                    "in volumes: use that again"
                )
                yield Consequence(Harm.LEAVE_DATA, Grade.REFUSAL, text, new.spec.name)


def find_anonymous_data(change: Change) -> Iterator[Consequence]:
    """Yield the data in anonymous volumes that the next tasks start without."""
    for old, new in change.pairs:
        if old is None or (new is not None and new.spec == old.spec):
            continue
        name, spec = (new.spec.name, new.spec) if new else ("", None)
        for text, is_replaced in judge_left_data(
            change.before, old, spec, is_rollback=change.is_rollback
        ):
            grade = Grade.PROHIBITION if is_replaced else Grade.NOTICE
            yield Consequence(Harm.LEAVE_DATA, grade, f"service {old.spec.name}: {text}", name)
