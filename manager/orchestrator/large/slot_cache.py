"""Keeps the tasks of a large service divided into quiet, stale and open slots. Pure.

Of which kind a slot is (`quiet.py`) depends on its own tasks, their nodes, the service's spec and
the history limit. So between two passes only the slots are looked at again in which a task or a
node has changed, and a pass costs the same however many tasks have ended long ago.

When hundreds of nodes fail, thousands of slots are open at once, and one pass over all would hold
the manager up until it loses the other nodes too. So a *sweep* of passes goes over them in parts,
unless the service is being updated, moved or scaled down, where slots depend on each other.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from itertools import islice

import msgspec

from manager.orchestrator.large.quiet import Partition, Versions, partition
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.plan import ServiceState
from manager.orchestrator.rules import ModeRules
from manager.store.tasks.slots import Slot, slot_of
from proto.ids import NodeID, TaskID
from proto.networking.fixed_addresses import has_fixed_address
from proto.objects import Node, ReplicatedMode, Task
from proto.services.updatesteps import update_steps
from proto.states import TaskState

OPEN_MAX = 200
"""How many open slots one pass of a sweep has."""


class KeptSlots:
    """The tasks of one service that is no job; the caller has to `put` each that changes."""

    def __init__(self) -> None:
        """Begin without tasks."""
        self._tasks: dict[TaskID, Task] = {}
        self._of_slot: dict[Slot, tuple[TaskID, ...]] = {}
        self._on_node: defaultdict[NodeID, dict[TaskID, None]] = defaultdict(dict)
        self._changed: dict[Slot, None] = {}
        # What the slots were last divided for.
        self._basis: tuple[object, ...] = ()
        self._nodes: Mapping[NodeID, Node] = {}
        self._open: dict[Slot, list[Task]] = {}
        # The open slots with a task that is not being removed, and those yet to have their pass.
        self._filled: dict[Slot, None] = {}
        self._unswept: list[Slot] = []
        self._quiet: dict[Slot, Task] = {}
        self._stale: dict[Slot, Task] = {}
        self._history: dict[Slot, list[Task]] = {}
        self._troubled: dict[Slot, None] = {}
        self._starting: dict[Slot, None] = {}
        self._stale_since = 0.0
        self._unplaced: dict[Slot, None] = {}

    @property
    def tasks(self) -> Collection[Task]:
        """All tasks, until the next `put`."""
        return self._tasks.values()

    def put(self, task_id: TaskID, task: Task | None) -> None:
        """Take a task as it is now; None if it was deleted."""
        old = self._tasks.get(task_id)
        if old is task:
            return
        if old is not None and (task is None or task.node_id != old.node_id):
            self._forget(old)
            old = None
        if task is None:
            return
        slot = slot_of(task)
        self._tasks[task_id] = task
        self._changed[slot] = None
        if old is None:
            self._of_slot[slot] = (*self._of_slot.get(slot, ()), task_id)
            self._on_node[task.node_id][task_id] = None

    def _forget(self, task: Task) -> None:
        slot = slot_of(task)
        self._changed[slot] = None
        del self._tasks[task.id], self._on_node[task.node_id][task.id]
        if not self._on_node[task.node_id]:
            del self._on_node[task.node_id]
        if others := tuple(one for one in self._of_slot.pop(slot) if one != task.id):
            self._of_slot[slot] = others

    def divide(
        self,
        state: ServiceState,
        nodes: Nodes,
        rules: ModeRules,
        *,
        history_limit: int,
        slots_max: int | None = None,
    ) -> bool:
        """Look at the slots that have changed, or at some; tell whether none is left."""
        service = state.service
        assert service is not None
        # Scaling changes the kind of no slot.
        spec = msgspec.structs.replace(service.spec, mode=ReplicatedMode())
        if self._basis != (basis := (service.spec_version, spec, history_limit)):
            self._basis = basis
            self._changed |= dict.fromkeys(self._of_slot)
            self._stale_since = 0.0
        if nodes.by_id is not self._nodes:
            for node_id, task_ids in self._on_node.items():
                if nodes.by_id.get(node_id) is not self._nodes.get(node_id):
                    self._changed |= {slot_of(self._tasks[one]): None for one in task_ids}
            self._nodes = nodes.by_id
        tasks: list[Task] = []
        marks = (self._filled, self._troubled, self._starting, self._unplaced)
        for slot in list(islice(self._changed, slots_max)):
            del self._changed[slot]
            for kind in (self._open, self._quiet, self._stale, self._history, *marks):
                kind.pop(slot, None)
            tasks += map(self._tasks.__getitem__, self._of_slot.get(slot, ()))
        some = msgspec.structs.replace(state, tasks=tasks)
        parts = partition(some, nodes, Versions(state, nodes, rules), history_limit=history_limit)
        for task in parts.open:
            self._open.setdefault(slot_of(task), []).append(task)
            if task.desired_state is not TaskState.REMOVE:
                self._filled[slot_of(task)] = None
        self._quiet |= parts.quiet
        self._stale |= parts.stale
        self._history |= parts.history
        self._troubled |= dict.fromkeys(parts.troubled)
        self._starting |= dict.fromkeys(parts.starting)
        self._stale_since = max(self._stale_since, parts.stale_since)
        self._unplaced |= dict.fromkeys(parts.unplaced)
        return not self._changed

    @property
    def is_sweeping(self) -> bool:
        """Whether the last pass has left open slots to the next one."""
        return bool(self._unswept)

    def partition(self, state: ServiceState, nodes: Nodes) -> Partition:
        """Return the slots for the next pass, which may change them; `divide` comes first."""
        assert not self._changed
        chosen: Collection[Slot] = self._open
        deferred: dict[Slot, None] = {}
        if len(self._open) > OPEN_MAX and self._are_independent(state, nodes):
            self._unswept = self._unswept or sorted(self._open, reverse=True)
            chosen = [slot for slot in self._unswept[-OPEN_MAX:] if slot in self._open]
            del self._unswept[-OPEN_MAX:]
            deferred = self._filled.copy()
            for slot in chosen:
                deferred.pop(slot, None)
        else:
            self._unswept = []
        return Partition(
            open=[task for slot in chosen for task in self._open[slot]],
            quiet=self._quiet.copy(),
            stale=self._stale.copy(),
            history=self._history.copy(),
            troubled=list(self._troubled),
            starting=list(self._starting),
            stale_since=self._stale_since,
            unplaced=list(self._unplaced),
            deferred=deferred,
        )

    def _are_independent(self, state: ServiceState, nodes: Nodes) -> bool:
        """Tell whether no decision about an open slot depends on the tasks of another one."""
        service = state.service
        assert service is not None
        spec, status = service.spec, service.update_status
        if not isinstance(spec.mode, ReplicatedMode):
            return False
        is_updated = status.state.is_active if status else bool(update_steps(spec.labels))
        is_moved = nodes.vacating or (service.rebalance and not service.rebalance.outcome)
        is_numbered = any(has_fixed_address(one.driver_options) for one in spec.task.networks)
        if is_updated or is_moved or is_numbered:
            return False
        missing = spec.mode.replicas - len(self._filled) - len(self._quiet) - len(self._stale)
        # A new slot may get the number of a removed one, whose task it has to wait for.
        return not missing or (missing > 0 and len(self._filled) == len(self._open))
