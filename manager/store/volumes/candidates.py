"""Ranks the volumes that a name can mean for a mount without a binding. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from manager.store.tables import View
from manager.store.volumes import rows
from manager.store.volumes.affinity import is_mount_bound
from manager.store.volumes.replicated.rows import is_up, list_users
from proto.access.collections import SYSTEM, collection_of_node
from proto.ids import NodeID, ServiceID
from proto.objects import (
    LocalVolume,
    Node,
    Ownership,
    ReplicatedVolume,
    Service,
    ServiceSpec,
    Task,
    TaskSpec,
    VolumeContent,
    VolumeOperation,
    VolumeOrigin,
    is_global,
    is_job,
    ownership_of,
)
from proto.objects.replication import DONE, MIGRATE
from proto.states import TaskState
from scheduler.filters import may_use_node


class Candidate(NamedTuple):
    """A volume with its rank; the first field that differs decides.

    Attributes:
        is_handed_over: whether its service was removed by the deployment of the one that asks.
        is_active: whether a task of another service has it now, or is about to create it.
        is_bound: whether another service has it, also a stopped one. Jobs count for neither.
    """

    is_handed_over: bool
    is_active: bool
    is_bound: bool
    may_have_data: bool
    is_current: bool
    used_at: float
    volume: LocalVolume


def is_starting_or_running(view: View, task: Task) -> bool:
    """Tell whether a task has its volumes now, or will have them in a moment."""
    is_alive = TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
    is_wanted = task.desired_state <= TaskState.RUNNING
    return is_alive and (is_wanted or bool(task.status.pid)) and is_up(view, task.node_id)


def list_sharers(view: View, name: str) -> Iterator[Service]:
    """Yield the services whose tasks go to the node of a local volume with this name."""
    return (service for service in list_users(view, name) if _follows(view, service.spec, name))


def _follows(view: View, spec: ServiceSpec, name: str) -> bool:
    mount = rows.find_mount(view, spec.task, name)
    return mount is not None and is_mount_bound(mount) and not is_global(spec.mode)


def rank_candidates(view: View, service: Service, task: TaskSpec, name: str) -> list[Candidate]:
    """Return the volumes in a template's collection, on nodes that it may use, the best first."""
    volumes = {row.node_id: row for row in rows.list_named(view, name)}
    claims = dict[NodeID, list[Service]]()
    for other, node_id in _list_claims(view, service, name):
        collection = ownership_of(other.spec.task).collection
        volumes.setdefault(node_id, rows.get_volume(view, node_id, name, collection))
        claims.setdefault(node_id, []).append(other)
    ignored = list_unfinished_copies(view, name)
    certain, uncertain = list[Candidate](), list[Candidate]()
    for node_id, row in sorted(volumes.items()):
        node = view.nodes.get(node_id)
        if node is None or node_id in ignored:
            continue
        if not may_use_node(task, node) and not _is_left_on_manager(task, row, node):
            continue
        if not rows.belongs_to(row, ownership_of(task)) or row.content is VolumeContent.REMOTE:
            continue
        candidate = _rank(view, service, row, claims.get(node_id, []))
        is_used = row.content is not VolumeContent.MISSING and any(
            binding.slots != (0,) for binding in row.bindings
        )
        if node_id in claims or is_used or (row.content is VolumeContent.DATA and not row.bindings):
            certain.append(candidate)
        elif row.content in {VolumeContent.DATA, VolumeContent.UNKNOWN}:
            uncertain.append(candidate)
    # Those of a global service, and directories of hosts, are meant to be on many nodes.
    found = certain + (uncertain if len(uncertain) == 1 else [])
    return sorted(found, key=lambda candidate: candidate[:-1], reverse=True)


def _is_left_on_manager(task: TaskSpec, row: LocalVolume, node: Node) -> bool:
    """Tell whether a user's service has left data on a manager before the first worker joined.

    Its successor waits until that is moved, instead of starting empty on the worker.
    """
    ownership = ownership_of(task)
    is_closed = ownership.has_default_nodes and collection_of_node(node) == SYSTEM
    is_own = any(any(b.slots) and b.collection == ownership.collection for b in row.bindings)
    return is_closed and is_own and row.content is VolumeContent.DATA


def _rank(view: View, service: Service, row: LocalVolume, claims: list[Service]) -> Candidate:
    users = [user for user in rows.list_volume_users(view, row) if not is_global(user.spec.mode)]
    # A silent node may have written to the volume since its last report.
    may_have_data = row.content is not VolumeContent.EMPTY or not is_up(view, row.node_id)
    is_orphan = not users and any(binding.slots for binding in row.bindings)
    return Candidate(
        is_handed_over=is_orphan and may_have_data and row.used_at == service.updated_at,
        is_active=any(not is_job(other.spec.mode) for other in claims),
        is_bound=any(user.id != service.id and not is_job(user.spec.mode) for user in users),
        may_have_data=may_have_data,
        is_current=bool(claims) or not rows.is_superseded(row),
        used_at=row.used_at,
        volume=row,
    )


def _list_claims(view: View, service: Service, name: str) -> Iterator[tuple[Service, NodeID]]:
    """Yield the nodes on which tasks of other services have a volume, which may not exist yet."""
    ids = {other.id for other in list_sharers(view, name)}
    # An update that drops the mount may not have replaced its tasks yet.
    versions = view.spec_versions.find("volume", name)
    former = {version.service_id for version in versions if _follows(view, version.spec, name)}
    ids |= former - {other.id for other in list_users(view, name)}
    for other in filter(None, map(view.services.get, sorted(ids - {service.id}))):
        for task in view.tasks.find("service_id", other.id):
            spec = rows.find_spec(view, task) if is_starting_or_running(view, task) else None
            if spec is not None and rows.find_mount(view, spec.task, name):
                yield other, task.node_id


def list_unfinished_copies(view: View, name: str) -> set[NodeID]:
    """Return the nodes whose volume a migration has yet to complete, rename or discard."""
    return {
        operation.source if operation.state == DONE else operation.destination
        for operation in view.table(VolumeOperation)
        if operation.kind == MIGRATE and not operation.is_tidy and name in operation.names
    }


def find_hidden_volume(view: View, row: ReplicatedVolume) -> LocalVolume | None:
    """Return the local volume whose data a new, empty replicated one of its name would hide."""
    if row.origin != VolumeOrigin():
        return None
    task = TaskSpec(ownership=replace(row.ownership or Ownership(), collection=row.collection))
    found = rank_candidates(view, Service(id=ServiceID("")), task, row.name)
    return next((candidate.volume for candidate in found if candidate.may_have_data), None)
