"""What a move's destination checks before any task stops, and a standby in advance. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from manager.dispatcher.files import find_registry_auth
from manager.replication import local, moves
from manager.replication.groups import list_groups
from manager.replication.observations import Observations
from manager.replication.operations import list_unchecked
from manager.store import Transaction, View
from manager.store.interruptions.successors import find_next_version, list_expected
from proto.ids import NodeID
from proto.objects import VolumeOperation, spec_version_id
from proto.objects.replication import MIGRATE, RUNNING
from proto.sessions.assignments import Assignment
from worker.replication.messages import CheckTask


def list_checks(view: View, operation: VolumeOperation) -> Iterator[CheckTask]:
    """Yield an order for each task that is to run on the destination."""
    source = view.nodes.get(operation.source)
    # The tasks of a host that shuts down stop anyway, and it cannot wait for a pull.
    needs_image = source is None or not source.is_shutting_down
    for row in filter(None, map(view.spec_versions.get, operation.unchecked)):
        if (service := view.services.get(row.service_id)) is None:
            continue
        auth = find_registry_auth(service, row.spec.task) if needs_image else None
        for task in list_expected(view, service):
            version = find_next_version(view, task)
            is_moving = task.node_id in {"", operation.source}
            if is_moving and spec_version_id(service.id, version) == row.id:
                successor = replace(task, node_id=operation.destination, spec_version=version)
                assignment = Assignment(successor, row.spec)
                yield CheckTask(operation.id, assignment, auth, needs_image)


class StandbyCheck(NamedTuple):
    """A node, and the spec version that it would run after a promotion."""

    node_id: NodeID
    version_id: str


def list_standby_checks(view: View, seen: Observations) -> Iterator[tuple[StandbyCheck, CheckTask]]:
    """Yield the orders for all standbys, and for owners that were promoted despite an error."""
    for group in list_groups(view):
        rows = group.read_rows(view)
        standbys = {s.node_id for row in rows for s in row.standbys if not s.is_lost}
        tasks = group.list_tasks(view)
        for node in filter(None, map(view.nodes.get, sorted({*standbys, rows[0].owner}))):
            # An order has the service's credentials, so only nodes that may run it get one.
            if node.is_lost or not group.is_suited(view, node):
                continue
            for task in tasks:
                for key in list_unchecked(view, [task]):
                    row = view.spec_versions.get(key)
                    if row and (node.id in standbys or node.id in seen.get_check_errors(key)):
                        auth = find_registry_auth(view.services.get(row.service_id), row.spec.task)
                        successor = replace(task, node_id=node.id, spec_version=row.spec_version)
                        order = CheckTask(f"standby {key}", Assignment(successor, row.spec), auth)
                        yield StandbyCheck(node.id, key), order


def end_check(tx: Transaction, operation_id: str, error: str, seen: Observations) -> None:
    """Let a move go on, or end it with the destination's error."""
    operation = tx.table(VolumeOperation).get(operation_id)
    if operation is None or operation.state != RUNNING or not operation.unchecked:
        return
    operation = tx.update(replace(operation, unchecked=()))
    if operation.kind != MIGRATE:
        if error:
            moves.reject_destination(tx, operation, error, seen)
    elif error:
        local.refuse_migration(tx, operation, error)
    else:
        local.stop_users(tx, operation)
