"""Keeps `Mount.is_unwritten` true, and a working copy with data in its service's spec. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.tasks.spec_versions import amend_in_place
from manager.store.transaction import Transaction
from manager.store.volumes import anonymous, missing, rows
from manager.store.volumes.replicated.rows import find_volume
from proto.databases.detection import is_database_path
from proto.objects import (
    ContainerSpec,
    LocalVolume,
    Mount,
    ReplicatedVolume,
    Service,
    ServiceSpec,
    VolumeContent,
    ownership_of,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.choices import KEEP_VOLUMES
from proto.volumes.anonymous import INHERITED, SHARED, parse_adoptions
from proto.volumes.copies import find_family, is_copy


def settle_mounts(
    view: View,
    spec: ServiceSpec,
    former: ServiceSpec | None,
    overlaps: Callable[[ServiceSpec], bool] = lambda _spec: True,
) -> ServiceSpec:
    """Return a spec that mounts the copies with data, and says which volumes have none yet.

    `overlaps` tells whether tasks of two versions of a service run at once.
    """
    container = spec.task.container
    known = {m.source: m.is_unwritten for m in former.task.container.mounts} if former else {}
    stack = spec.labels.get(NAMESPACE_LABEL, "")

    def settle(mount: Mount) -> Mount:
        if is_copy(mount) and (name := find_written(view, stack, mount.source, former)):
            return replace(mount, source=name, is_unwritten=False)
        if is_copy(mount):
            mount = replace(mount, source=_choose_copy(view, spec, mount.source, overlaps))
        is_unwritten = (
            _may_lack_data(container, mount)
            # A mount of an earlier release stays as it is, or its tasks would be replaced.
            and known.get(mount.source, True)
            and not any(_has_data(view, row) for row in _list_volumes(view, spec, mount))
            and find_volume(view, mount.source) is None
        )
        return replace(mount, is_unwritten=is_unwritten)

    return _map_mounts(spec, settle)


def _choose_copy(
    view: View, spec: ServiceSpec, name: str, overlaps: Callable[[ServiceSpec], bool]
) -> str:
    """Keep a copy unless old tasks need theirs, since a program may write only when it stops."""
    peers = view.services.find("stack", spec.labels.get(NAMESPACE_LABEL, ""))
    users = [
        (service, mount.source)
        for service in sorted(peers, key=lambda row: row.spec.name)
        for mount in service.spec.task.container.mounts
        if is_copy(mount) and find_family(mount.source) == find_family(name)
    ]
    for service, present in users:
        if isinstance(view, Transaction) and service.spec_version == view.version:
            return present  # The same deployment has chosen it.
    specs = (spec, *(service.spec for service, _ in users))
    names = {present for _, present in users}
    return names.pop() if len(names) == 1 and not any(map(overlaps, specs)) else name


def find_written(view: View, stack: str, name: str, own: ServiceSpec | None = None) -> str:
    """Return the copy of the same path as `name` to which a stack's tasks have written, or ""."""
    family = find_family(name)
    peers = sorted(view.services.find("stack", stack), key=lambda row: row.spec.name)
    mounts = [
        mount
        for spec in filter(None, (own, *(row.spec for row in peers)))
        for mount in spec.task.container.mounts
        if is_copy(mount) and find_family(mount.source) == family
    ]
    if written := next((mount.source for mount in mounts if not mount.is_unwritten), ""):
        return written
    if replicated := find_replicated_copy(view, family):
        return replicated
    left = list_written(view, family)
    if mounts:  # One that came back from the trash, or got data as its task stopped.
        owners = [ownership_of(row.spec.task) for row in peers]
        left = [
            row
            for row in left
            if row.content is VolumeContent.DATA and row.node_id in view.nodes
            if any(rows.belongs_to(row, owner) for owner in owners)
        ]
    return max(left, key=lambda row: (row.used_at, row.id)).name if left else ""


def find_replicated_copy(view: View, family: str) -> str:
    """Return the copy of a path that was converted into a replicated volume, or ""."""
    found = (row for row in view.table(ReplicatedVolume) if find_family(row.name) == family)
    return min((row.name for row in found if not row.is_removed), default="")


def list_written(view: View, family: str) -> list[LocalVolume]:
    """Return the copies of a path that have data, or whose data is awaited."""
    table = view.table(LocalVolume)
    names = (name for name in map(str, table.keys("name")) if name.startswith(family))
    found = (
        row for name in names if find_family(name) == family for row in table.find("name", name)
    )
    return [row for row in found if _has_data(view, row)]


def find_mounted_copy(view: View, name: str, collection: str) -> str:
    """Return the copy of the same path as `name` that services have now, or else `name`."""
    family = find_family(name)
    peers = view.services.find("stack", family.rpartition("_")[0]) if family else ()
    found = {
        mount.source
        for service in peers
        if ownership_of(service.spec.task).collection == collection
        for mount in service.spec.task.container.mounts
        if is_copy(mount) and find_family(mount.source) == family
    }
    return name if name in found else min(found, default=name)


def _may_lack_data(container: ContainerSpec, mount: Mount) -> bool:
    """A database writes at once, and the services that borrow a volume need it on their node."""
    if is_database_path(container, mount.target):
        return False
    is_own = container.labels.get(KEEP_VOLUMES) != SHARED
    return is_copy(mount) or (is_own and anonymous.get_origin(mount) not in {"", INHERITED})


def _list_volumes(view: View, spec: ServiceSpec, mount: Mount) -> Iterator[LocalVolume]:
    if not rows.is_template(mount.source):
        return iter(rows.list_named(view, mount.source))
    found = view.table(LocalVolume).find("service", spec.name)
    adopted = set(parse_adoptions(mount.volume_labels).values())
    return (
        row
        for row in found
        if row.name in adopted or any(b.template == mount.source for b in row.bindings)
    )


def _has_data(view: View, row: LocalVolume) -> bool:
    return row.content is VolumeContent.DATA or missing.is_awaited(view, row)


def _map_mounts(spec: ServiceSpec, change: Callable[[Mount], Mount]) -> ServiceSpec:
    mounts = tuple(map(change, spec.task.container.mounts))
    if mounts == spec.task.container.mounts:
        return spec
    container = replace(spec.task.container, mounts=mounts)
    return replace(spec, task=replace(spec.task, container=container))


def mark_all_written(spec: ServiceSpec) -> ServiceSpec:
    """Return a spec as it is once all its volumes have data."""
    return _map_mounts(spec, lambda mount: replace(mount, is_unwritten=False))


def note_data(tx: Transaction, row: LocalVolume) -> None:
    """Amend the services of a volume with data in all their versions, which replaces no task."""
    for binding in row.bindings:
        service = tx.services.get(binding.service_id) if binding.slots else None
        if service is not None:
            _mark_written(tx, service, binding.template or row.name)


def _mark_written(tx: Transaction, service: Service, source: str) -> None:
    def mark(mount: Mount) -> Mount:
        return replace(mount, is_unwritten=False) if mount.source == source else mount

    amend_in_place(tx, service, lambda spec: _map_mounts(spec, mark))


def list_left(view: View, service: Service) -> Iterator[tuple[LocalVolume, Mount]]:
    """Yield the volumes that got data only as the service went on with a new one in their place."""
    mounts = service.spec.task.container.mounts
    copies = {find_family(mount.source): mount for mount in mounts if is_copy(mount)}
    images = {m.source: m for m in mounts if m.is_unwritten and anonymous.get_origin(m)}
    for row, binding in rows.list_bindings(view, service) if copies or images else ():
        mount = images.get(binding.template) or copies.get(find_family(row.name))
        if mount is None or row.content is not VolumeContent.DATA or row.node_id not in view.nodes:
            continue
        # The source of a move has the identity of its successor.
        twins = view.table(LocalVolume).find("identity", row.volume_created_at)
        was_moved = any(twin.id != row.id and row.name.startswith(twin.name) for twin in twins)
        if not was_moved and not rows.list_volume_users(view, row):
            yield row, mount
