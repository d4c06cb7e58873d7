"""Carries the anonymous volumes of services through each change of their specs. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.tasks.spec_versions import amend_in_place
from manager.store.transaction import Transaction
from manager.store.volumes import anonymous, rows
from manager.store.volumes.affinity import keeps_volumes
from manager.store.volumes.bindings import bind_slot
from manager.store.volumes.hostnames import record_hostnames
from manager.store.volumes.resolve import name_usable_node
from manager.store.volumes.slots import BoundVolume
from manager.store.volumes.unwritten import settle_mounts
from proto.access.collections import is_within_any
from proto.ids import TaskID
from proto.objects import (
    LocalVolume,
    Mount,
    ReplicatedMode,
    Service,
    ServiceSpec,
    Task,
    VolumeContent,
    ownership_of,
)
from proto.parsing.names import clean_target
from proto.volumes.anonymous import (
    ADOPTS_LABEL,
    DECLARED,
    INHERITED,
    derive_image_origin,
    parse_adoptions,
)


def name_volumes(
    view: View, spec: ServiceSpec, deployed: Mapping[str, ServiceSpec] | None = None
) -> ServiceSpec:
    """Return a spec with names for its anonymous volumes.

    `deployed` has all specs of a deployment by name. Without it, borrowed volumes stay.
    """

    def name(own: ServiceSpec) -> ServiceSpec:
        service = next(view.services.find("name", own.name), None)
        if service is None or not view.shows(service):
            return _name_own(view, own, own, ())
        return _name_own(view, own, service.spec, _list_unnamed(view, service))

    if deployed is None:
        named = name(spec)
        written = (m for m in named.task.container.mounts if not anonymous.is_added(m))
        borrowed = (m for m in spec.task.container.mounts if anonymous.get_origin(m) == INHERITED)
        return anonymous.set_mounts(spec, (*written, *borrowed, *anonymous.list_own(named)))
    return anonymous.inherit_mounts(
        name(spec), lambda key: anonymous.list_own(name(deployed[key])) if key in deployed else []
    )


def _name_own(
    view: View, spec: ServiceSpec, present: ServiceSpec, unnamed: Sequence[tuple[LocalVolume, Task]]
) -> ServiceSpec:
    """Name a service's own volumes, with those that `present` has and that containers own."""
    former = {clean_target(mount.target): mount for mount in anonymous.list_own(present)}
    if not keeps_volumes(view, "", spec) and not former:
        return spec
    spec = anonymous.strip_names(spec)

    def name(mount: Mount, origin: str) -> Mount:
        mount, path = anonymous.name_mount(view, spec, mount, origin), clean_target(mount.target)
        adoptions = parse_adoptions(former.get(path, mount).volume_labels)
        for row, task in unnamed:
            new = rows.expand_for_task(view, mount.source, spec, task)
            is_free = not rows.get_volume(view, row.node_id, new).volume_created_at
            if clean_target(row.target) == path and is_free:
                adoptions[new] = row.name
        text = ",".join(f"{new}={old}" for new, old in sorted(adoptions.items()))
        labels = {**mount.volume_labels, ADOPTS_LABEL: text}
        return replace(mount, volume_labels=labels) if text else mount

    written = (
        name(mount, DECLARED) if mount.type == "volume" and not mount.source else mount
        for mount in spec.task.container.mounts
    )
    origins = {
        clean_target(row.target): derive_image_origin(spec.task.container) for row, _ in unnamed
    }
    origins |= {
        path: anonymous.get_origin(m) for path, m in former.items() if anonymous.is_added(m)
    }
    added = (name(Mount(target=path), origin) for path, origin in origins.items())
    return anonymous.set_mounts(spec, (*written, *added))


def _list_places(view: View, service: Service) -> Iterator[tuple[LocalVolume, Task]]:
    """Yield the volumes of a service's replicas, each with a task that stands for its slot."""
    for row, binding in rows.list_bindings(view, service):
        for slot in rows.list_active_slots(view, row, binding) if row.node_id in view.nodes else ():
            yield row, Task(TaskID(""), service_id=service.id, slot=slot, node_id=row.node_id)


def _list_unnamed(view: View, service: Service) -> list[tuple[LocalVolume, Task]]:
    """Return the volumes that belong to containers; of a slot's, the newest with data is last."""
    found = (place for place in _list_places(view, service) if place[0].target)
    return sorted(found, key=lambda p: (p[0].content is VolumeContent.DATA, p[0].volume_created_at))


def list_adopted(spec: ServiceSpec) -> dict[str, tuple[str, str]]:
    """Return the new name and the mount's source for each anonymous volume that a spec adopts."""
    return {
        old: (new, mount.source)
        for mount in anonymous.list_own(spec)
        for new, old in parse_adoptions(mount.volume_labels).items()
    }


def adopt_volumes(tx: Transaction, service: Service) -> None:
    """Name the volumes that a service's containers own. Their node renames them as they run on."""
    ownership, unnamed = ownership_of(service.spec.task), _list_unnamed(tx, service)
    if not unnamed or not keeps_volumes(tx, service.id, service.spec):
        return
    if not is_within_any(ownership.collection, ownership.volumes):
        return
    service = amend_in_place(
        tx,
        record_hostnames(tx, service, only_new=True),
        lambda spec: settle_mounts(tx, _adopt_into(tx, spec, unnamed), spec),
    )
    bind_adopted(tx, service)


def _adopt_into(
    view: View, spec: ServiceSpec, unnamed: Sequence[tuple[LocalVolume, Task]]
) -> ServiceSpec:
    borrowed = (m for m in spec.task.container.mounts if anonymous.get_origin(m) == INHERITED)
    named = _name_own(view, spec, spec, unnamed)
    return anonymous.set_mounts(spec, (*named.task.container.mounts, *borrowed))


def fix_name(tx: Transaction, service: Service, row: LocalVolume) -> Service:
    """Replace the template of an anonymous volume that is converted, which only one replica has."""
    templates = {b.template for b in row.bindings if b.service_id == service.id}
    own = {mount.source for mount in anonymous.list_own(service.spec)} & templates
    if not own or service.spec.mode not in {ReplicatedMode(replicas=0), ReplicatedMode(replicas=1)}:
        return service

    def fix(spec: ServiceSpec) -> ServiceSpec:
        mounts = spec.task.container.mounts
        fixed = (replace(m, source=row.name) if m.source in own else m for m in mounts)
        return anonymous.set_mounts(spec, fixed)

    return amend_in_place(tx, service, fix)


def bind_adopted(tx: Transaction, service: Service) -> None:
    """Lead each slot to the node that renames its anonymous volume."""
    adopted, collection = list_adopted(service.spec), ownership_of(service.spec.task).collection
    for row, task in _list_unnamed(tx, service) if adopted else ():
        if row.name in adopted:
            name, source = adopted[row.name]
            volume = rows.get_volume(tx, row.node_id, name, collection)
            if not any(task.slot in binding.slots for binding in volume.bindings):
                tx.allow_parts()
                bind_slot(tx, service, BoundVolume(task.slot, source, volume))


def judge_left_data(
    view: View, service: Service, spec: ServiceSpec | None, *, is_rollback: bool
) -> Iterator[tuple[str, bool]]:
    """Yield what a change does to those volumes, and whether another mount replaces the data."""
    mounts = {clean_target(m.target): m for m in spec.task.container.mounts} if spec else {}
    told = set[str]()
    for old, row, task in _list_filled(view, service):
        name = rows.expand_for_task(view, old.source, service.spec, task)
        is_mounted = spec and any(
            rows.expand_for_task(view, m.source, spec, task) == name for m in mounts.values()
        )
        if is_mounted or old.target in told:
            continue
        told.add(old.target)
        node = name_usable_node(view, service.spec.task, row.node_id)
        where = f"the data at {old.target} is in volume {name} on node {node}"
        new = mounts.get(clean_target(old.target))
        if new is not None and new.type != "tmpfs" and not is_rollback:
            remedy = f'to keep it, mount the volume with `name: "{old.source}"` there'
            yield f"{where}, and the new mount would replace it: {remedy}", True
        else:
            yield f"{where}, which is left behind", False


def _list_filled(view: View, service: Service) -> Iterator[tuple[Mount, LocalVolume, Task]]:
    own = anonymous.list_own(service.spec)
    for row, task in _list_places(view, service) if own else ():
        for mount in own if row.content in {VolumeContent.DATA, VolumeContent.UNKNOWN} else ():
            name = rows.expand_for_task(view, mount.source, service.spec, task)
            if row.name in {name, parse_adoptions(mount.volume_labels).get(name)}:
                yield mount, row, task
