"""The messages by which a node learns which tasks it has to run. Pure.

A node is sent the tasks that are assigned to it, each with the version of its service's spec that
it was created from. It is sent a task again when the desired state or the published ports change,
or when the container is to get the contents of a newer version. It is not sent changes of the
status, which come from the node itself. If a node was down for too long, its tasks are ORPHANED,
and others run in their place. When the node comes back, it is not sent these tasks, and so removes
them.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable, Iterator
from collections.abc import Set as AbstractSet

import msgspec

from manager.allocator.ports import find_taken_ports
from manager.store.backup_sets import is_isolated
from manager.store.services.retiring import find_reachable
from manager.store.tables import UPDATING, View
from manager.store.volumes.affinity import keeps_volumes
from manager.store.watch import Change
from proto.ids import NodeID, ServiceID, TaskID
from proto.networking.ports import with_allocated_numbers
from proto.objects import (
    PortConfig,
    PortMode,
    Service,
    ServiceSpec,
    Task,
    ownership_of,
    spec_version_id,
)
from proto.routing.routes import route_labels
from proto.services.choices import DRAIN_TIMEOUT, PUBLISH_ADDRESS
from proto.sessions.assignments import Assignment, AssignmentChanges, CompleteAssignments
from proto.states import TaskState
from scheduler import Difference, difference_of

# Source: swarmkit manager/dispatcher/dispatcher.go (modificationBatchLimit).
CHANGES_MAX = 100
"""How many tasks one incremental message has at most."""

GATHER_SECONDS_MAX = 0.02
GATHER_SECONDS_PER_NODE = 0.0005
"""How long a change waits for others to be sent with it, if the last ones were sent just before.

That is about as long as the last messages took to send, so that sending takes half of the time at
most."""

SENT_NODES_MAX, SENT_CHANGES_MAX = 40, 1000
"""How much is sent at a time. Other nodes wait for their turn, and their changes gather meanwhile:
ten tasks in one message cost little more than one."""

FLOOD_CHANGES_MIN, FLOOD_SECONDS = 600, 0.15
"""While so many changes come in a second, and nodes queue, more are about to follow. The turns are
then further apart, so that a node gets its share of many new tasks in few messages."""

ROUND_SECONDS_MAX = 3.0
"""Changes of networks reach all nodes within this time even then, since drains wait for them."""


def is_visible(task: Task | None, node_id: NodeID) -> bool:
    """Tell whether a node is sent a task."""
    return (
        task is not None
        and task.node_id == node_id
        and TaskState.ASSIGNED <= task.status.state < TaskState.ORPHANED
    )


def touched_nodes(change: Change) -> tuple[tuple[NodeID, TaskID], ...]:
    """Return the nodes that have to be sent a change of a task, each with the task's ID."""
    old, new = change.old, change.new
    assert old is None or isinstance(old, Task)
    assert new is None or isinstance(new, Task)
    if new is not None and (old is None or old.node_id == new.node_id):
        node_id = new.node_id
        was, now = is_visible(old, node_id), is_visible(new, node_id)
        if now and old is not None and was:
            is_sent = (
                old.desired_state is not new.desired_state
                or old.spec_version != new.spec_version
                or old.is_spared != new.is_spared
            )
        else:
            is_sent = was or now
        return ((node_id, new.id),) if is_sent else ()
    return tuple(
        (task.node_id, task.id)
        for task in (old, new)
        if task is not None and is_visible(task, task.node_id)
    )


def republished(change: Change) -> ServiceID | None:
    """Return the service whose published ports a change of it has changed; None if it has not."""
    old, new = change.old, change.new
    if isinstance(old, Service) and isinstance(new, Service):
        return new.id if old.endpoint.ports != new.endpoint.ports else None
    return None


def list_republished_tasks(view: View, changes: Iterable[Change]) -> Iterator[Task]:
    """Yield the tasks whose ports or labels may differ after changes of any services."""
    has_new_ports = False
    for change in changes:
        if (service_id := republished(change)) is not None:
            yield from view.tasks.find("service_id", service_id)
        elif (
            isinstance(change.old, Service)
            and isinstance(change.new, Service)
            and _is_amended(change.old, change.new)
        ):
            yield from view.tasks.find("service_id", change.new.id)
        if isinstance(change.new, Service) and (service_id or change.old is None):
            has_new_ports |= bool(service_id or change.new.endpoint.ports)
        elif isinstance(change.old, Service) and change.new is None:
            has_new_ports |= bool(change.old.endpoint.ports)
    for service in view.services.find(*UPDATING) if has_new_ports else ():
        tasks = view.tasks.find("service_id", service.id)
        yield from (task for task in tasks if task.spec_version != service.spec_version)


def _is_amended(old: Service, new: Service) -> bool:
    """Tell whether nodes have to learn of a change that replaces no task."""
    before, after = old.spec.task, new.spec.task
    if old.spec_version == new.spec_version and (
        before.container.mounts != after.container.mounts or before.ownership != after.ownership
    ):
        return True
    if ownership_of(before).collection != ownership_of(after).collection:
        return True  # A deployment may have moved the former versions too.
    return _with_present_labels(old.spec, new.spec) is not old.spec


def changed_assignments(view: View, changes: Iterable[Change]) -> Iterator[tuple[NodeID, TaskID]]:
    """Yield the tasks that have to be sent again after changes of the store, with their nodes."""
    changes = tuple(changes)
    for change in changes:
        if isinstance(change.new or change.old, Task):
            yield from touched_nodes(change)
    for task in list_republished_tasks(view, changes):
        if is_visible(task, task.node_id):
            yield task.node_id, task.id


def complete_assignments(
    view: View, node_id: NodeID, held: Container[TaskID] = ()
) -> CompleteAssignments:
    """Return all assignments of a node, sorted by task ID; the `held` tasks are to run on."""
    tasks = sorted(view.tasks.find("node_id", node_id), key=lambda task: task.id)
    return CompleteAssignments(
        tuple(
            _assignment(view, _as_told(task, held)) for task in tasks if is_visible(task, node_id)
        )
    )


def assignment_changes(
    view: View, node_id: NodeID, touched: Iterable[TaskID], held: Container[TaskID] = ()
) -> AssignmentChanges:
    """Return the present assignments for the changed tasks of a node."""
    updated: list[Assignment] = []
    removed: list[TaskID] = []
    for task_id in touched:
        task = view.tasks.get(task_id)
        if task is not None and is_visible(task, node_id):
            updated.append(_assignment(view, _as_told(task, held)))
        else:
            removed.append(task_id)
    return AssignmentChanges(tuple(updated), tuple(removed))


def _as_told(task: Task, held: Container[TaskID]) -> Task:
    if task.id not in held or task.status.state is not TaskState.RUNNING:
        return task
    return msgspec.structs.replace(task, desired_state=TaskState.RUNNING)


def flush_at(now: float, last_flush: float, told: int) -> float:
    """Return when to send the changes that wait.

    The first change after a pause is sent at once.

    Args:
        now: seconds, monotonic.
        last_flush: when changes were sent last.
        told: how many nodes they were sent to.
    """
    return max(now, last_flush + min(told * GATHER_SECONDS_PER_NODE, GATHER_SECONDS_MAX))


class PendingChanges:
    """Changes that wait to be sent together, so that many changes take few messages."""

    def __init__(self) -> None:
        """Begin without any change."""
        # How many changes each node has, the one that has waited longest first.
        self._nodes: dict[NodeID, int] = {}
        # The changes of about the last second.
        self._added = 0.0
        self._flood_seconds = FLOOD_SECONDS
        self._last_at = 0.0
        self._last_node_count = 0

    def add(self, node_id: NodeID, *, is_awaited: bool) -> None:
        """Add a change that a node has to be sent; no more follow one that is awaited till then."""
        self._nodes[node_id] = self._nodes.get(node_id, 0) + 1
        self._added += not is_awaited

    def add_all(self, node_ids: AbstractSet[NodeID]) -> None:
        """Give nodes a turn, unless they wait for one."""
        self._nodes |= dict.fromkeys(sorted(node_ids - self._nodes.keys()), 1)
        turns = len(self._nodes) // SENT_NODES_MAX + 1
        self._flood_seconds = min(max(ROUND_SECONDS_MAX / turns, GATHER_SECONDS_MAX), FLOOD_SECONDS)

    def due_at(self, now: float) -> float | None:
        """Return when to send the changes that wait; None if there are none."""
        if not self._nodes:
            return None
        if self._added >= FLOOD_CHANGES_MIN and len(self._nodes) > SENT_NODES_MAX:
            return max(now, self._last_at + self._flood_seconds)
        return flush_at(now, self._last_at, self._last_node_count)

    def take(self, now: float) -> list[NodeID]:
        """Return the nodes whose changes are to be sent now."""
        nodes: list[NodeID] = []
        changes = 0
        while self._nodes and len(nodes) < SENT_NODES_MAX and changes < SENT_CHANGES_MAX:
            nodes.append(next(iter(self._nodes)))
            changes += min(self._nodes.pop(nodes[-1]), CHANGES_MAX)
        self._added *= math.exp(self._last_at - now)
        self._last_at, self._last_node_count = now, len(nodes)
        if not self._nodes:
            self._flood_seconds = FLOOD_SECONDS
        return nodes


def _assignment(view: View, task: Task) -> Assignment:
    row = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
    assert row is not None, "a spec version is kept while a task names it"
    spec = row.spec
    service = find_reachable(view, task.service_id)
    is_present = service is not None and service.spec_version == task.spec_version
    if service and service.spec.labels != spec.labels:
        spec = _with_present_labels(spec, service.spec)
    if is_isolated(view):
        from manager.store.services.trial_isolation import isolate_spec  # noqa: PLC0415 -- only in a trial

        spec = isolate_spec(view, spec)
    if spec.task.container.mounts:
        from manager.store.volumes.hostnames import set_hostname  # noqa: PLC0415 -- only then

        spec = set_hostname(view, spec, task)
    names_volumes = keeps_volumes(view, task.service_id, spec)
    # Most have no ports, and comparing specs takes long.
    has_ports = service and (
        not is_present or (service.spec.endpoint and service.spec.endpoint.ports)
    )
    if service and has_ports and (ports := list_task_ports(view, row.spec, service)):
        return Assignment(task, spec, ports, names_volumes)
    # A node takes the spec's ports if it is given none.
    closed = tuple(map(_close, spec.endpoint.ports if spec.endpoint else ()))
    return Assignment(task, spec, closed, names_volumes)


def _with_present_labels(spec: ServiceSpec, present: ServiceSpec) -> ServiceSpec:
    """Add what nodes read of a service's labels while a task runs, since these replace no task."""
    added = {} if route_labels(spec.labels) else route_labels(present.labels)
    if _read_timeout(present) != _read_timeout(spec):
        added[DRAIN_TIMEOUT.label] = f"{_read_timeout(present):f}s"
    if (address := PUBLISH_ADDRESS.of(present.labels)) != PUBLISH_ADDRESS.of(spec.labels):
        added[PUBLISH_ADDRESS.label] = address
    return msgspec.structs.replace(spec, labels={**spec.labels, **added}) if added else spec


def _read_timeout(spec: ServiceSpec) -> float:
    return DRAIN_TIMEOUT.of(spec.labels)


def list_task_ports(view: View, spec: ServiceSpec, service: Service) -> tuple[PortConfig, ...]:
    """Return the ports of a task that was created from a version of its service's spec."""
    wanted = _ports_for(spec, service)
    ports = with_allocated_numbers(wanted, service.endpoint.ports, is_kind_enough=True)
    return ports and _yield_former_ports(view, service, ports)


def _close(port: PortConfig) -> PortConfig:
    is_own = port.publish_mode is PortMode.HOST
    return port if is_own else msgspec.structs.replace(port, published_port=0)


def _yield_former_ports(
    view: View, service: Service, ports: tuple[PortConfig, ...]
) -> tuple[PortConfig, ...]:
    """Close the ports of an older template that other services have now.

    It keeps the others, so that it serves on if its update fails.
    """
    if ports == service.endpoint.ports:
        return ports
    taken = find_taken_ports(view, service.id, ports)
    return tuple(_close(port) if port in taken else port for port in ports)


def _ports_for(spec: ServiceSpec, service: Service | None) -> tuple[PortConfig, ...]:
    """Return the published ports for a task that was created from a version of its service's spec.

    They are the newest ones that were published for the same template. A container of an older
    template, which is about to be replaced, may not listen on the target ports of the present one.
    """
    newer = (service.spec, service.previous_spec) if service is not None else ()
    alike = (
        one
        for one in newer
        if one is not None and difference_of(spec, one) is not Difference.TEMPLATE
    )
    endpoint = next(alike, spec).endpoint
    return endpoint.ports if endpoint else ()
