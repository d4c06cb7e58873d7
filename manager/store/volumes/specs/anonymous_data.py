"""Carries the anonymous volumes of a stack's services through a deployment. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from manager.store import Transaction, View
from manager.store.volumes import anonymous, rows
from manager.store.volumes.bindings import bind_slot
from manager.store.volumes.resolve import name_usable_node
from manager.store.volumes.slots import BoundVolume
from proto.errors import PreconditionError
from proto.ids import TaskID
from proto.objects import (
    LocalVolume,
    Mount,
    Service,
    ServiceSpec,
    Task,
    VolumeContent,
    ownership_of,
)
from proto.parsing.names import NAMESPACE_LABEL, clean_target
from proto.services.choices import KEEP_VOLUMES
from proto.volumes.anonymous import (
    ADOPTS_LABEL,
    DECLARED,
    derive_image_origin,
    parse_adoptions,
)


def name_volumes(view: View, spec: ServiceSpec, deployed: Mapping[str, ServiceSpec]) -> ServiceSpec:
    """Return a spec with names for its anonymous volumes; `deployed` has all specs by name."""

    def list_lent(name: str) -> list[Mount]:
        return anonymous.list_own(_name_own(view, deployed[name])) if name in deployed else []

    return anonymous.inherit_mounts(_name_own(view, spec), list_lent)


def _name_own(view: View, spec: ServiceSpec) -> ServiceSpec:
    """Name a service's own volumes. One that has a name keeps it, also under the other meaning."""
    stack = view.services.find("stack", spec.labels.get(NAMESPACE_LABEL, ""))
    service = next((row for row in stack if row.spec.name == spec.name), None)
    former = (
        {clean_target(m.target): m for m in anonymous.list_own(service.spec)} if service else {}
    )
    named = {clean_target(mount.target) for mount in anonymous.list_own(spec)} | former.keys()
    spec = anonymous.strip_names(spec)
    keeps = KEEP_VOLUMES in spec.task.container.labels
    unnamed = list(_list_unnamed(view, service)) if service and keeps else []

    def name(mount: Mount, origin: str) -> Mount:
        mount, path = anonymous.name_mount(spec, mount, origin), clean_target(mount.target)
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
        name(mount, DECLARED)
        if mount.type == "volume"
        and not mount.source
        and (keeps or clean_target(mount.target) in named)
        else mount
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


def bind_adopted(tx: Transaction, service: Service) -> None:
    """Lead each slot to the node that will rename its anonymous volume, with no way back."""
    adopted, collection = list_adopted(service.spec), ownership_of(service.spec.task).collection
    for row, task in _list_unnamed(tx, service) if adopted else ():
        if row.name in adopted:
            name, source = adopted[row.name]
            volume = rows.get_volume(tx, row.node_id, name, collection)
            tx.allow_parts()
            bind_slot(tx, service, BoundVolume(task.slot, source, volume))
    previous = service.previous_spec
    if adopted and previous is not None and not anonymous.list_own(previous):
        # Its tasks would start with empty volumes. A rollback of the stack keeps the names.
        tx.update(replace(service, previous_spec=None, previous_spec_version=0))


def judge_left_data(
    view: View, service: Service, spec: ServiceSpec | None, *, is_rollback: bool
) -> Iterator[tuple[str, bool]]:
    """Yield what a change does to those volumes, and whether another mount replaces the data."""
    mounts = {clean_target(m.target): m for m in spec.task.container.mounts} if spec else {}
    if spec and list_adopted(spec).keys() - list_adopted(service.spec).keys():
        text = (
            "its anonymous volumes get names and keep their data; if this update fails, it pauses "
            "until you deploy again or run `swarm stack rollback`"
        )
        yield text, False
    told = set[str]()
    for old, row, task in _list_filled(view, service):
        is_mounted = spec and any(
            rows.expand_for_task(view, m.source, spec, task) == row.name for m in mounts.values()
        )
        if is_mounted or old.target in told:
            continue
        told.add(old.target)
        node = name_usable_node(view, service.spec.task, row.node_id)
        where = f"the data at {old.target} is in volume {row.name} on node {node}"
        new = mounts.get(clean_target(old.target))
        if new is not None and new.type != "tmpfs" and not is_rollback:
            remedy = f'to keep it, mount a top-level volume with `name: "{old.source}"` there'
            yield f"{where}, and the new mount would replace it: {remedy}", True
        else:
            yield f"{where}, which is left behind", False


def _list_filled(view: View, service: Service) -> Iterator[tuple[Mount, LocalVolume, Task]]:
    own = anonymous.list_own(service.spec)
    for row, task in _list_places(view, service) if own else ():
        for mount in own if row.content in {VolumeContent.DATA, VolumeContent.UNKNOWN} else ():
            if rows.expand_for_task(view, mount.source, service.spec, task) == row.name:
                yield mount, row, task


def check_switch(view: View, service: Service, spec: ServiceSpec) -> None:
    """Refuse to begin keeping volumes if data that containers own now cannot be adopted."""
    if KEEP_VOLUMES not in spec.task.container.labels:
        return
    mounts = {clean_target(mount.target): mount for mount in spec.task.container.mounts}
    adopted = list_adopted(service.spec)
    for row, _ in _list_unnamed(view, service):
        mount = mounts.get(clean_target(row.target))  # None if files are mounted there.
        is_replaced = mount is None or (mount.type != "tmpfs" and not anonymous.get_origin(mount))
        if is_replaced and row.content is VolumeContent.DATA and row.name not in adopted:
            raise PreconditionError(
                f"the data at {row.target} is in an anonymous volume, and the new mount would "
                "replace it: to keep it, deploy once without that mount; to delete it, run "
                f"`swarm service rm {spec.name}` first"
            )
