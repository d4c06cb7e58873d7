"""Adds the `VOLUME`s that a node has found in an image to a service's spec. Pure."""

from __future__ import annotations

import random
from collections.abc import Sequence

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.tasks.spec_versions import present_version
from manager.store.tasks.stops import stop_task
from manager.store.transaction import Transaction
from manager.store.volumes import anonymous, rows, unwritten
from manager.store.volumes.affinity import keeps_volumes
from proto.access.collections import is_within_any
from proto.ids import NodeID, TaskID, new_id
from proto.objects import Mount, Service, ServiceSpec, StopReason, Task, TaskStatus, ownership_of
from proto.parsing.names import NAMESPACE_LABEL
from proto.states import TaskState
from proto.volumes.anonymous import (
    FROM_LABEL,
    IMAGE_VOLUMES_MAX,
    derive_image_origin,
    find_image_volumes,
    list_image_origins,
)


def note_rejection(tx: Transaction, task: Task) -> None:
    """Amend the spec of a task that was rejected for its image's volumes, and try again."""
    paths, service = find_image_volumes(task.status), tx.services.get(task.service_id)
    own = rows.find_spec(tx, task)
    if paths is None or service is None or own is None:
        return
    if not keeps_volumes(tx, service.id, own):
        return
    if derive_image_origin(own.task.container) != derive_image_origin(service.spec.task.container):
        return
    spec = unwritten.settle_mounts(tx, _match_image(tx, service.spec, paths), service.spec)
    if obstacle := _find_obstacle(spec):
        tx.update(replace(task, status=replace(task.status, err=obstacle)))
    elif spec != service.spec:
        tx.allow_parts()
        _amend_service(tx, service, spec)
        _amend_borrowers(tx, spec)


def _match_image(view: View, spec: ServiceSpec, paths: Sequence[str]) -> ServiceSpec:
    """Drop only what an earlier image has asked for, since a tag may differ between nodes."""
    container = spec.task.container
    present = derive_image_origin(container)
    earlier = {path for path, origin in list_image_origins(container).items() if origin != present}
    dropped = earlier.difference(paths)
    kept = (mount for mount in container.mounts if mount.target not in dropped)
    added = (anonymous.name_mount(view, spec, Mount(target=path), present) for path in paths)
    return anonymous.set_mounts(spec, (*kept, *added))


def _find_obstacle(spec: ServiceSpec) -> str:
    ownership, paths = ownership_of(spec.task), list_image_origins(spec.task.container)
    if len(paths) > IMAGE_VOLUMES_MAX:
        return f"the image has more than {IMAGE_VOLUMES_MAX} volumes: list them under volumes"
    if paths and not is_within_any(ownership.collection, ownership.volumes):
        return (
            f"the image has a volume at {min(paths)}, which needs the permission volume.use: ask "
            "for it, or mount a tmpfs there"
        )
    return ""


def _amend_borrowers(tx: Transaction, lender: ServiceSpec) -> None:
    collection = ownership_of(lender.task).collection
    stack = tx.services.find("stack", lender.labels.get(NAMESPACE_LABEL, ""))
    peers = [row for row in stack if ownership_of(row.spec.task).collection == collection]
    lent = {row.spec.name: anonymous.list_own(row.spec) for row in peers}
    for service in sorted(peers, key=lambda row: row.id):
        may_mount = is_within_any(collection, ownership_of(service.spec.task).volumes)
        if may_mount and FROM_LABEL in service.spec.task.container.labels:
            spec = anonymous.inherit_mounts(service.spec, lambda name: lent.get(name, ()))
            if spec != service.spec:
                _amend_service(tx, service, spec)


def _amend_service(tx: Transaction, service: Service, spec: ServiceSpec) -> None:
    """Store a version in place of the present one; the update and its way back stay as they are."""
    skipped = tx.version if service.is_skipped else service.skipped_version
    amended = replace(service, spec=spec, spec_version=tx.version, skipped_version=skipped)
    version = present_version(tx.update(amended, is_amendment=True), is_derived=True)
    if (stored := tx.spec_versions.get(version.id)) is not None:
        # This transaction has created it, so no node has seen it or its tasks.
        tx.update(replace(stored, spec=spec))
        return
    tx.create(version)
    for task in sorted(tx.tasks.find("service_id", service.id), key=lambda row: row.id):
        is_unprepared = (
            task.status.state < TaskState.READY or task.status.state is TaskState.REJECTED
        )
        is_wanted = task.desired_state <= TaskState.RUNNING
        if task.spec_version == service.spec_version and is_unprepared and is_wanted:
            _recreate_task(tx, task)


def _recreate_task(tx: Transaction, task: Task) -> None:
    """Replace a task without counting a failure. It is placed again, as its volume may exist."""
    if TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING:
        tx.update(stop_task(task, StopReason.SPEC_AMENDED))
    else:
        tx.delete(Task, task.id)
    successor = Task(
        id=TaskID(new_id(random.Random(task.id))),  # noqa: S311 -- an ID is no secret
        service_id=task.service_id,
        spec_version=tx.version,
        slot=task.slot,
        node_id=NodeID("") if task.slot else task.node_id,
        desired_state=task.desired_state,
        status=TaskStatus(timestamp=tx.now, message="created"),
        not_before=task.not_before,
        attempts=task.attempts,
        moved_from=task.moved_from,
        is_tentative=task.is_tentative,
    )
    tx.create(successor)
