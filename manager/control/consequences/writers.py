"""Finds changes after which two tasks write to the files of one database. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.control.consequences.change import Change
from manager.store import View
from manager.store.services.overlap import starts_first
from manager.store.volumes import rows
from manager.store.volumes.replicated.rows import find_mounted, list_users
from manager.store.volumes.specs.deployment import judge_leftover
from proto.databases.detection import has_single_writer, is_database_mount, name_program
from proto.objects import (
    Mount,
    ReplicatedMode,
    ReplicatedVolume,
    Service,
    ServiceSpec,
    ownership_of,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.choices import STOPPED, VOLUME_WRITERS
from proto.services.consequences import Consequence, Grade, Harm
from proto.volumes.bindlabels import normalize_path, overlaps
from scheduler import suits


def find_second_writers(change: Change) -> Iterator[Consequence]:
    """Yield each new way in which a second task comes to write beside the first."""
    renamed = set[str]()
    for name, text, is_renamed in _list_leftovers(change):
        renamed.add(name)
        own = Grade.PROHIBITION if is_renamed else Grade.NOTICE
        yield Consequence(Harm.TWO_WRITERS, own, text, name)
    for old, new in change.list_changed():
        name = new.spec.name
        had = dict(_list_writers(change.before, old)) if old else {}
        for key, text in _list_writers(change.after, new) if name not in renamed else ():
            if key not in had:
                yield Consequence(Harm.TWO_WRITERS, Grade.REFUSAL, f"service {name}: {text}", name)
        for source in sorted(
            _list_overlapped(new.spec) - _list_overlapped(old.spec if old else None)
        ):
            text = (
                f"service {name}: a start-first update runs two tasks on volume {source} at once; "
                f"say whether that is safe with its label {VOLUME_WRITERS.label}=many or one"
            )
            if not change.after.table(ReplicatedVolume).count("name", source):
                yield Consequence(Harm.TWO_WRITERS, Grade.NOTICE, text, name)


def find_taken_volumes(change: Change) -> Iterator[Consequence]:
    """Yield the volumes that a stack declares as its own and writes to, but another stack has."""
    for _, new in change.list_changed():
        stack = new.spec.labels.get(NAMESPACE_LABEL)
        for mount in new.spec.task.container.mounts:
            if not (mount.may_keep_writes and _is_declared(new, mount)):
                continue
            users = list_users(change.before, mount.source)
            if any(user.spec.labels.get(NAMESPACE_LABEL) == stack for user in users):
                continue
            owners = {
                user.spec.labels[NAMESPACE_LABEL]
                for user in filter(change.before.shows, users)
                for other in user.spec.task.container.mounts
                if other.source == mount.source and _is_declared(user, other)
            }
            if owners:
                text = (
                    f"service {new.spec.name} would write to volume {mount.source} of stack "
                    f"{min(owners)}: give it another name, or declare it external to share it"
                )
                yield Consequence(Harm.TWO_WRITERS, Grade.REFUSAL, text, new.spec.name)


def _is_declared(service: Service, mount: Mount) -> bool:
    """Tell a stack's own volume from an external one, which gets no labels."""
    stack = service.spec.labels.get(NAMESPACE_LABEL)
    return bool(stack and mount.source) and mount.volume_labels.get(NAMESPACE_LABEL) == stack


def _list_leftovers(change: Change) -> Iterator[tuple[str, str, bool]]:
    """Yield the new services that write beside one which the file no longer has."""
    if change.deployment is None:
        return
    wanted = {spec.name.lower() for spec in change.deployment.list_specs()}
    omitted = [row for row in change.list_remaining() if row.spec.name.lower() not in wanted]
    for row in (row for row in omitted if row.spec.task.container.mounts):
        for old, new in change.list_changed() if change.after.shows(row) else ():
            text, is_renamed = judge_leftover(row.spec, new.spec) if old is None else ("", False)
            if text:
                yield new.spec.name, text, is_renamed


def _list_databases(view: View, spec: ServiceSpec) -> list[Mount]:
    """Return the mounts that all tasks on a node share. A replicated volume has its own rules."""
    container = spec.task.container
    return [
        mount
        for mount in container.mounts
        if is_database_mount(container, mount) and has_single_writer(container, mount)
        if not rows.is_template(mount.source) and not find_mounted(view, mount)
    ]


def _list_writers(view: View, service: Service) -> Iterator[tuple[tuple[str, str], str]]:
    """Yield a volume with the name of a second writer, and a message about them."""
    spec = service.spec
    # A service that starts again has the replicas that it had.
    replicas = spec.mode.replicas if isinstance(spec.mode, ReplicatedMode) else 1
    for mount in _list_databases(view, spec):
        if (
            replicas or STOPPED.of(spec.labels)
        ) > 1 and spec.task.placement.max_replicas_per_node != 1:
            text = (
                f"its replicas on one node would all write to the database in {mount.source}, and "
                "those on others would each have their own: run one replica, which keeps its data, "
                "and add a service for each further database; with {{.Task.Slot}} in the name, "
                f"all replicas start empty, which needs --accept {Harm.LEAVE_DATA} if there is data"
            )
            yield (mount.source, spec.name), text
        if mount.type == "bind":
            yield from _list_path_writers(view, service, normalize_path(mount.source))
        for other in list_users(view, mount.source) if mount.type == "volume" else ():
            if view.shows(other) and _is_twin(view, service, other, mount):
                text = f"service {other.spec.name} runs the same database on volume {mount.source}"
                yield (mount.source, other.spec.name), f"{text}: give each its own volume"


def _list_path_writers(
    view: View, service: Service, path: str
) -> Iterator[tuple[tuple[str, str], str]]:
    """Yield the other databases in, at or around a path, which belongs to no collection."""
    stack = service.spec.labels.get(NAMESPACE_LABEL)
    for other in sorted(view.services, key=lambda row: row.spec.name):
        binds = (m for m in _list_databases(view, other.spec) if m.type == "bind")
        found = [m.source for m in binds if overlaps(path, normalize_path(m.source))]
        is_server = _is_alike(service, other) or other.spec.labels.get(NAMESPACE_LABEL) != stack
        if found and is_server and _may_meet(view, service, other):
            whose = f"service {other.spec.name}" if view.shows(other) else "another service"
            where = found[0] if view.shows(other) else path
            text = (
                f"its database in {path} would share files with that of {whose} in {where}: give "
                "each its own path, or constrain them to different nodes"
            )
            yield (path, other.spec.name), text


def _is_twin(view: View, service: Service, other: Service, mount: Mount) -> bool:
    first, second = service.spec.task, other.spec.task
    return (
        _is_alike(service, other)
        and ownership_of(first).collection == ownership_of(second).collection
        and any(found.source == mount.source for found in _list_databases(view, other.spec))
        and _may_meet(view, service, other)
    )


def _is_alike(service: Service, other: Service) -> bool:
    """Tell a second server from a sidecar."""
    return all(
        read(service.spec.task.container) == read(other.spec.task.container)
        for read in (name_program, lambda c: c.command, lambda c: c.args)
    )


def _may_meet(view: View, service: Service, other: Service) -> bool:
    """Tell whether two services may have lasting tasks on one node."""
    return (
        other.id != service.id
        and not (service.is_one_off or other.is_one_off or other.run_of)
        and ReplicatedMode(replicas=0) not in {service.spec.mode, other.spec.mode}
        and any(suits(service.spec.task, n) and suits(other.spec.task, n) for n in view.nodes)
    )


def _list_overlapped(spec: ServiceSpec | None) -> set[str]:
    """Return the volumes without a label that the two tasks of a start-first update share."""
    if spec is None or not starts_first(spec):
        return set()
    mounts = spec.task.container.mounts
    written = [m for m in mounts if m.type == "volume" and m.source and m.keeps_writes]
    return {mount.source for mount in written if VOLUME_WRITERS.label not in mount.volume_labels}
