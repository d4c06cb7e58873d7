"""How much of each node its tasks take: resources, ports, and the number of tasks.

The sums are updated with each change of a task (`Usage.apply`), so that placing a task does not
need a pass over all tasks; `check` compares them with a full count. A task *holds* resources and
ports of its node from the moment it is assigned until it has ended, whatever its desired state, and
before that if others were stopped to make room for it (`Task.has_claim`). The
ranking of nodes counts only the *wanted* tasks, whose desired state is not beyond RUNNING. So a
node does not look full while its tasks are being stopped, or when it comes back with tasks that
were replaced in the meantime.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager

import msgspec

from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import GenericResource, PortMode, Resources, ServiceSpec, Task
from proto.states import TaskState
from scheduler.failures import FailureCounts
from scheduler.loads import Load, Loads
from scheduler.stock import ResourceName, taken_of, with_gpus

HostPort = tuple[str, int]
"""A port that a task publishes on its own node (`mode=host`): protocol and number."""


class Needs(msgspec.Struct, frozen=True):
    """The resources and ports that one task takes of its node."""

    reservations: Resources = Resources()
    host_ports: tuple[HostPort, ...] = ()


_NO_NEEDS = Needs()


def needs_of(spec: ServiceSpec) -> Needs:
    """Return the resources and ports that each task with this service spec takes."""
    ports = spec.endpoint.ports if spec.endpoint is not None else ()
    needs = Needs(
        reservations=with_gpus(spec.task).resources.reservations,
        host_ports=tuple(
            (port.protocol, port.published_port)
            for port in ports
            if port.publish_mode is PortMode.HOST and port.published_port
        ),
    )
    return _NO_NEEDS if needs == _NO_NEEDS else needs


class NodeUsage(msgspec.Struct):
    """Sums over the tasks of one node that have not ended.

    Attributes:
        held: the number of these tasks.
        tasks: the number of those that are wanted.
        nano_cpus: the CPU time that all of them reserve, in billionths of a CPU.
        memory_bytes: the memory that all of them reserve.
        swap_bytes: the swap that all of them reserve.
        host_ports: the number of tasks that hold each port of the node.
        generic: how much of each user-defined resource tasks hold.
    """

    held: int = 0
    tasks: int = 0
    nano_cpus: int = 0
    memory_bytes: int = 0
    host_ports: dict[HostPort, int] = {}
    generic: dict[ResourceName, int] = {}
    swap_bytes: int = 0


class _AddedUsage(msgspec.Struct, frozen=True, gc=False):
    """What was added to the sums for one task, so that the same can be subtracted later.

    By then the version of the spec that the task was made from may no longer be stored.
    """

    node_id: NodeID
    service_id: ServiceID
    needs: Needs
    is_wanted: bool
    generic: tuple[GenericResource, ...] = ()


NeedsOf = Callable[[Task], Needs]
_NOTHING = NodeUsage()
_NOWHERE: Mapping[NodeID, int] = {}


class Usage:
    """The usage of every node that has a task.

    Attributes:
        failures: where tasks have failed lately.
    """

    def __init__(self, tasks: Iterable[Task], needs_of: NeedsOf) -> None:
        """Count the tasks once."""
        self._nodes: dict[NodeID, NodeUsage] = {}
        self._services: dict[ServiceID, dict[NodeID, int]] = {}
        self._loads = Loads()
        self.failures = FailureCounts()
        self._needs_of = needs_of
        self._counted: dict[TaskID, _AddedUsage] = {}
        # During a trial: what was counted before it for each task that it has changed.
        self._before: dict[TaskID, _AddedUsage | None] | None = None
        for task in tasks:
            self.apply(None, task)

    def of(self, node_id: NodeID) -> NodeUsage:
        """Return the usage of a node (zeros if it has no task); do not modify it."""
        return self._nodes.get(node_id, _NOTHING)

    def of_service(self, service_id: ServiceID) -> Mapping[NodeID, int]:
        """Return how many wanted tasks a service has on each node with any; do not modify it."""
        return self._services.get(service_id, _NOWHERE)

    def emptiest_first(self, node_ids: tuple[NodeID, ...]) -> Sequence[Load]:
        """Return the nodes sorted by their number of wanted tasks, then by ID.

        The order is kept, so it costs little to ask again for the same tuple. Do not modify it, nor
        use it after the next change of the usage.
        """
        return self._loads.sorted(node_ids, self._nodes)

    def apply(self, old: Task | None, new: Task | None) -> bool:
        """Update the sums after a task was created (`old` is None), changed or deleted (`new` is).

        Returns:
            Whether a node has more room than before, so that waiting tasks may fit there now.
        """
        changed = new if new is not None else old
        assert changed is not None
        before = self._counted.get(changed.id)
        after = None
        # From ASSIGNED to its end a task holds resources.
        if new is not None and (_ASSIGNED <= new.status.state <= _RUNNING or _has_claim(new)):
            needs = self._needs_of(new) if before is None else before.needs
            after = _AddedUsage(
                new.node_id,
                new.service_id,
                needs,
                new.desired_state <= _RUNNING,
                new.generic if new.status.state >= _ASSIGNED else needs.reservations.generic,
            )
        elif new is not None and new.status.state > _RUNNING:
            self.failures.note(old, new)
        if after != before:
            self._set(changed.id, before, after)
        if before is None:
            return False
        return after is None or (before.is_wanted and not after.is_wanted)

    @contextmanager
    def trial(self) -> Iterator[None]:
        """Open a block at whose end all changes that were applied in it are undone."""
        assert self._before is None
        self._before = {}
        try:
            yield
        finally:
            before, self._before = self._before, None
            for task_id, counted in before.items():
                self._set(task_id, self._counted.get(task_id), counted)

    def _set(self, task_id: TaskID, before: _AddedUsage | None, after: _AddedUsage | None) -> None:
        """Count a task as `after` from now on, and not as `before`."""
        if self._before is not None:
            self._before.setdefault(task_id, before)
        if before is not None:
            self._add(before, -1)
        if after is not None:
            self._counted[task_id] = after
            self._add(after, 1)
        else:
            self._counted.pop(task_id, None)

    def _add(self, counted: _AddedUsage, sign: int) -> None:
        """Add a task to the sums, or subtract it; written for speed, as each task passes here."""
        node_id, needs = counted.node_id, counted.needs
        usage = self._nodes.get(node_id)
        if usage is None:
            usage = self._nodes[node_id] = NodeUsage(host_ports={}, generic={})
        usage.held += sign
        if needs is not _NO_NEEDS:
            _hold(usage, counted, sign)
        if counted.is_wanted:
            usage.tasks += sign
            self._loads.changed[node_id] = None
            counts = self._services.get(counted.service_id)
            if counts is None:
                counts = self._services[counted.service_id] = {}
            counts[node_id] = count = counts.get(node_id, 0) + sign
            if not count:
                del counts[node_id]
                if not counts:
                    del self._services[counted.service_id]
        if not usage.held:
            del self._nodes[node_id]

    def nodes(self) -> Mapping[NodeID, NodeUsage]:
        """Return the usage of the nodes that have a task; do not modify it."""
        return self._nodes

    def check(self, tasks: Iterable[Task]) -> None:
        """Assert that the sums equal a full count of `tasks`."""
        anew = Usage(tasks, self._needs_of)
        assert self._nodes == anew._nodes
        assert self._services == anew._services


def _hold(usage: NodeUsage, counted: _AddedUsage, sign: int) -> None:
    """Add what a task holds of its node, or subtract it."""
    needs = counted.needs
    usage.nano_cpus += sign * needs.reservations.nano_cpus
    usage.memory_bytes += sign * needs.reservations.memory_bytes
    usage.swap_bytes += sign * needs.reservations.swap_bytes
    for port in needs.host_ports:
        _count(usage.host_ports, port, sign)
    for resource, number in taken_of(counted.generic):
        _count(usage.generic, resource, sign * number)


def _has_claim(task: Task) -> bool:
    is_waiting = task.status.state < _ASSIGNED and task.desired_state <= _RUNNING
    return task.has_claim and is_waiting


# Looked up with each change of a task, so not by way of their enumeration.
_ASSIGNED, _RUNNING = TaskState.ASSIGNED, TaskState.RUNNING


def _count[Key](counts: dict[Key, int], key: Key, sign: int) -> None:
    count = counts.get(key, 0) + sign
    assert count >= 0
    if count:
        counts[key] = count
    else:
        del counts[key]
