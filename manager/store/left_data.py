"""Remembers on which nodes the local volumes of services are, also of removed ones. Pure.

Volumes outlive their service. Whoever removes a stack and deploys it again expects its database to
have its data, so a new service with the same name and one of the same volumes takes over the nodes
of the former one's slots.

From `VOLUMES_LEVEL` on, these functions ask `manager.store.volumes`, which is loaded with the first
service that has a volume. Below it, services have homes, and the cluster has `LeftData`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate

import msgspec

from manager.store.tables import View
from manager.store.transaction import Transaction
from manager.store.volume_homes import homing_for, is_bound, rank_use
from proto.ids import NodeID, ServiceID
from proto.levels import HOMING_LEVEL, LEFT_DATA_LEVEL, VOLUMES_LEVEL
from proto.objects import (
    LeftData,
    LocalVolume,
    Service,
    ServiceSpec,
    Task,
    VolumeUser,
    is_global,
    is_job,
    spec_version_id,
)
from proto.services.choices import KEEP_VOLUMES
from proto.services.restarts import is_replaced
from proto.states import TaskState
from scheduler import volumes_on_nodes

# ruff: noqa: PLC0415 -- see above

HOMES_MAX = 1000
"""For how many removed slots a service, and for how many of removed services a cluster, remembers
where their data is."""
SERVICES_MAX = 200
"""Of how many removed services it does so."""
VOLUMES_MAX = 4
"""By how many of its volumes a service is recognised."""

# No directory has a longer name. With the limits above, the cluster's row stays small enough.
_NAME_CHARACTERS_MAX = 255


def nodes_with_data(
    spec: ServiceSpec, tasks: Iterable[Task], specs: Mapping[int, ServiceSpec]
) -> dict[int, NodeID]:
    """Return the node on which each slot had the volumes of `spec` last, as its tasks tell.

    A slot that had only other volumes keeps their node, because a rollback needs them again.
    """
    wanted = volumes_on_nodes(spec.task)
    last: dict[int, tuple[bool, tuple[float, float], NodeID]] = {}
    for task in tasks:
        used_at = task.status.running_at
        node_id = task.node_id if used_at else task.home
        if not node_id:
            continue
        template = specs[task.spec_version].task
        is_wanted = not wanted.isdisjoint(volumes_on_nodes(template))
        if is_wanted or is_bound(template):
            found = (is_wanted, rank_use(task), node_id)
            last[task.slot] = max(last.get(task.slot, found), found)
    return {slot: node_id for slot, (_, _, node_id) in last.items()}


def has_volumes(view: View, spec: ServiceSpec) -> bool:
    """Tell whether the cluster stores bindings, and a service has any or may get some."""
    is_known = view.table(LocalVolume).count("service", spec.name) > 0
    is_mounting = any(mount.type == "volume" for mount in spec.task.container.mounts)
    return (is_known or is_mounting) and view.feature_level >= VOLUMES_LEVEL


def note_volume_use(tx: Transaction, old: Task, new: Task) -> None:
    """Update the bindings after a task's status has changed."""
    row = tx.spec_versions.get(spec_version_id(new.service_id, new.spec_version))
    if row is not None and row.spec.task.container.mounts and volumes_on_nodes(row.spec.task):
        from manager.store.volumes.bindings import note_status

        note_status(tx, old, new)
    is_rejected = new.status.state is TaskState.REJECTED and not old.status.state.is_terminal
    if is_rejected and row is not None and KEEP_VOLUMES in row.spec.task.container.labels:
        from manager.store.volumes.imagevolumes import note_rejection

        note_rejection(tx, new)


def homes_of(view: View, service: Service) -> dict[int, NodeID]:
    """Return the node with the data of each slot of a service, also of removed slots."""
    if has_volumes(view, service.spec):
        from manager.store.volumes.resolve import ServiceVolumes

        return ServiceVolumes(view, service).list_homes()
    rows = view.spec_versions.find("service_id", service.id)
    specs = {row.spec_version: row.spec for row in rows}
    tasks = view.tasks.find("service_id", service.id)
    return {**service.homes, **nodes_with_data(service.spec, tasks, specs)}


def list_data_nodes(view: View, service: Service) -> set[NodeID]:
    """Return the nodes with data of a service; a slot that waits may have it on several."""
    nodes = set(homes_of(view, service).values())
    if has_volumes(view, service.spec):
        from manager.store.volumes.rows import list_bindings

        pairs = (pair for pair in list_bindings(view, service) if not pair[0].target)
        sources = volumes_on_nodes(service.spec.task)
        nodes.update(r.node_id for r, b in pairs if b.slots and (b.template or r.name) in sources)
    return nodes


def leave_data(tx: Transaction, service: Service) -> None:
    """Store where the volumes of a service are that is being removed."""
    spec, cluster = service.spec, tx.cluster
    if has_volumes(tx, spec):
        from manager.store.volumes.bindings import keep_bindings

        keep_bindings(tx, service)
        return
    names = (name for name in volumes_on_nodes(spec.task) if len(name) <= _NAME_CHARACTERS_MAX)
    volumes = tuple(sorted(names))[:VOLUMES_MAX]
    if cluster is None or cluster.feature_level < LEFT_DATA_LEVEL:
        return
    if not volumes or is_global(spec.mode):
        return
    homes = homes_of(tx, service)
    if not 0 < len(homes) <= HOMES_MAX:
        return
    new = LeftData(name=spec.name, service_id=service.id, volumes=volumes, homes=homes)
    if cluster.feature_level >= HOMING_LEVEL:
        new = msgspec.structs.replace(new, constraints=homing_for(spec.task).constraints)
    known = (new, *(one for one in cluster.left_data if one.name != spec.name))
    totals = accumulate(len(one.homes) for one in known)
    kept = tuple(one for one, total in zip(known, totals, strict=True) if total <= HOMES_MAX)
    tx.update(msgspec.structs.replace(cluster, left_data=kept[:SERVICES_MAX]))


def left_data_for(view: View, spec: ServiceSpec) -> LeftData | None:
    """Return what a removed service has left for the one with this spec, if any has."""
    volumes = volumes_on_nodes(spec.task)
    if has_volumes(view, spec):
        return _summarize_bindings(view, spec)
    known = view.cluster.left_data if volumes and view.cluster is not None else ()
    found = (one for one in known if one.name == spec.name and not volumes.isdisjoint(one.volumes))
    return next(found, None)


def _summarize_bindings(view: View, spec: ServiceSpec) -> LeftData | None:
    from manager.store.volumes.rows import list_bindings

    sources = volumes_on_nodes(spec.task)
    found = [
        (row, binding)
        for row, binding in list_bindings(view, Service(id=ServiceID(""), spec=spec))
        if any(binding.slots) and (binding.template or row.name) in sources
        if binding.service_id not in view.services
    ]
    if not found:
        return None
    return LeftData(
        name=spec.name,
        service_id=found[-1][1].service_id,
        volumes=tuple(sorted({binding.template or row.name for row, binding in found})),
        homes={slot: row.node_id for row, binding in found for slot in binding.slots},
        constraints=found[-1][1].constraints,
    )


def _records_run(view: View, service: Service, task: Task) -> bool:
    """Tell whether a service would do its work again without the row of a task."""
    if service.is_one_off or is_job(service.spec.mode):
        return True
    is_done = task.status.state is TaskState.COMPLETE and not is_replaced(
        task, service.spec.task.restart
    )
    return is_done and has_volumes(view, service.spec)


def move_homes(
    tx: Transaction, name: str, users: Sequence[VolumeUser], source: NodeID, destination: NodeID
) -> None:
    """Make a node the home of the slots that had a volume on another one."""
    from manager.store.volumes.bindings import move_bindings, store_implied

    replace = msgspec.structs.replace
    for service in filter(None, map(tx.services.get, sorted({user.service_id for user in users}))):
        slots = {user.slot for user in users if user.service_id == service.id and user.slot}
        homes = {**service.homes, **dict.fromkeys(slots, destination)}
        if has_volumes(tx, service.spec):
            store_implied(tx, service)
            homes = {}
        tx.update(replace(service, homes=homes))
        for task in list(tx.tasks.find("service_id", service.id)):
            if task.slot not in slots:
                continue
            # During a paused update, a rejected task is what keeps its slot at the former version.
            is_former = task.spec_version != service.spec_version
            never_ran = task.status.state.is_terminal and not task.status.running_at
            is_waiting = task.status.state <= TaskState.PENDING and not task.node_id
            if is_waiting or (is_former and never_ran):
                tx.update(replace(task, home=destination))
            elif source in {task.node_id, task.home} and not _records_run(tx, service, task):
                tx.delete(Task, task.id)  # It would lead the next ones back to the source.
    move_bindings(tx, name, source, destination)
    cluster = tx.require_cluster()
    left = tuple(
        replace(old, homes={s: destination if n == source else n for s, n in old.homes.items()})
        if name in old.volumes
        else old
        for old in cluster.left_data
    )
    tx.update(replace(cluster, left_data=left))
