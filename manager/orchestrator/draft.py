"""The working copy of one service's tasks during a pass of the orchestrator.

A pass reads and changes tasks through a `Draft`, and returns the changes as a `ServicePlan`. The
draft asserts every change of a task's state against the table in `proto.states`.

The draft begins with the tasks of *open* slots. Those of quiet and stale slots (`quiet.py`) are
only counted, until a part of the pass has to change one and calls `open` for its slot. So the cost
of a pass depends on how much there is to do, not on how many tasks the service has.
"""

from __future__ import annotations

import random
from collections.abc import Container, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import TYPE_CHECKING

import msgspec

from manager.orchestrator.large.quiet import (
    Partition,
    Versions,
    leftovers,
    partition,
    partition_of_job,
)
from manager.orchestrator.large.slot_cache import KeptSlots
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.plan import ServicePlan, ServiceState, is_over
from manager.orchestrator.rules import ModeRules
from manager.orchestrator.times import Times
from manager.store.tasks.slots import NO_NODE, Slot, is_wanted, number_of, slot_of
from manager.store.tasks.stops import stop_task
from manager.store.volumes.replicated.rows import VolumePin
from proto.errors import InvariantViolationError
from proto.ids import NodeID, TaskID, new_id
from proto.objects import (
    Attempts,
    GenericResource,
    NetworkAddresses,
    RestartPolicy,
    RetiringService,
    ServiceSpec,
    StopReason,
    Task,
    TaskStatus,
    WaitKind,
)
from proto.routing.outcomes import Outcome
from proto.services.choices import DRAIN_DELAY
from proto.services.restarts import attempts_after, policy_of_job
from proto.services.waits import Wait
from proto.states import DESIRED_STATES, Actor, TaskState, check_transition
from scheduler import Difference, Resident, Residents

if TYPE_CHECKING:
    from manager.store import View
    from manager.store.volumes.resolve import ServiceVolumes

# How many tasks a pass creates, places and removes at most, so that it does not hold the event loop
# for long. The next pass goes on.
CREATED_MAX = 200
PLACED_MAX = 200
REMOVED_MAX = 200
# How many tasks of a removed service it looks at.
LEFTOVERS_MAX = 1000


class Context(msgspec.Struct, frozen=True, kw_only=True):
    """What a pass knows of the cluster, beyond its service and the nodes.

    Attributes:
        view: the state that has the cluster's volumes.
        pin: what replicated or moving volumes demand of the tasks.
        former_pins: the same for the versions with other volumes.
        retiring: the row of a removed service whose tasks may serve on.
        residents: the tasks of all services on a node; None unless some may preempt others.
        queued: the tasks of lost nodes whose turn to be replaced has not come (`recovery`).
        clients: what the service's clients have got; None if that is unknown.
    """

    view: View | None = None
    pin: VolumePin | None = None
    former_pins: Mapping[int, VolumePin | None] = {}
    retiring: RetiringService | None = None
    residents: Residents | None = None
    queued: Container[TaskID] = ()
    clients: Outcome | None = None


class Waits(msgspec.Struct):
    """The waits of one pass.

    Attributes:
        start: what tasks wait for before they are placed or restarted.
        update: what the update waits for before it replaces a task.
        gate: what all tasks of the new version wait for.
        of_task: what single tasks wait for, before they are placed or stopped.
        met: each wait that has held something, with the task; None for the update.
    """

    start: Wait | None = None
    update: Wait | None = None
    gate: Wait | None = None
    of_task: dict[TaskID, Wait] = {}
    met: list[tuple[Wait, Task | None]] = []


class Draft:
    """The tasks of one service, by slot, with the changes that the pass has made so far."""

    def __init__(
        self,
        state: ServiceState,
        nodes: Nodes,
        *,
        rules: ModeRules | None,
        history_limit: int,
        now: float,
        rng: random.Random,
        is_thorough: bool = False,
        times: Times | None = None,
        cluster_labels: Mapping[str, str] | None = None,
        kept: KeptSlots | None = None,
        is_retiring: bool = False,
        context: Context | None = None,
    ) -> None:
        """Begin a pass with the tasks as the store has them.

        Args:
            state: the service with its tasks and spec versions.
            nodes: all nodes.
            rules: those of the service's mode; None if the service was removed.
            history_limit: how many tasks a slot keeps; below 0 all.
            now: seconds since the epoch.
            rng: draws IDs.
            is_thorough: whether all slots are open from the start; tests compare the plans.
            times: what is known about the clock; None if nobody has set it.
            cluster_labels: those of the cluster, which has defaults for its services.
            kept: the same tasks as those of `state`, as earlier passes have divided them.
            is_retiring: whether a removed service may serve on; all its tasks are then open.
            context: what else the pass knows of the cluster.
        """
        self.state = state
        self.service = state.service
        self.nodes = nodes
        self.now = now
        self.times = times or Times(now)
        self.rng = rng
        self.cluster_labels = cluster_labels or {}
        self.context = context or Context()
        self._rules = rules
        self.versions = Versions(state, nodes, rules)
        self.waits = Waits()
        # The service's local volumes, if the cluster stores bindings.
        self.volumes: ServiceVolumes | None = None
        self.is_partial = False
        if rules is None:
            limit = None if is_retiring else LEFTOVERS_MAX
            parts = Partition(open=list(islice(leftovers(state, nodes), limit)))
            self.is_partial = len(parts.open) == limit
        elif rules.is_job and not is_thorough:
            parts, _ = partition_of_job(state, nodes, self.versions, history_limit=history_limit)
        elif kept is not None and not is_thorough:
            kept.divide(state, nodes, rules, history_limit=history_limit)
            parts = kept.partition(state, nodes)
        else:
            parts = partition(
                state, nodes, self.versions, history_limit=history_limit, is_thorough=is_thorough
            )
        # The slots that are only counted.
        self.closed = parts
        self._before: dict[TaskID, Task] = {}
        self._tasks: dict[TaskID, Task] = {}
        self._slots: dict[Slot, dict[TaskID, None]] = {}
        # What `rows` has returned, until a task of the slot changes; the slots in their order.
        self._rows: dict[Slot, list[Task]] = {}
        self._order: list[Slot] = []
        for task in parts.open:
            self._take_in(task)
        self._created = 0
        self._evicted: dict[TaskID, tuple[Task, Task]] = {}
        self._wake_at: float | None = None
        self.is_short = False
        # Slots whose next task is created later: after a restart delay, or in the next pass.
        self.waiting: set[Slot] = set()
        # The slots whose task may not stay on its node, and runs until its successor does.
        self.evicting: set[Slot] = set()
        # Whether there is an update, or something to update; None until `serving` asks.
        self.has_update: bool | None = None

    def _take_in(self, task: Task) -> None:
        self._before[task.id] = task
        self._add(task)

    def _add(self, task: Task) -> None:
        self._slots.setdefault(slot_of(task), {})[task.id] = None
        self._put(task)

    def _put(self, task: Task) -> None:
        """Keep a task as it is now."""
        self._tasks[task.id] = task
        self._rows.pop(slot_of(task), None)

    @property
    def rules(self) -> ModeRules:
        """The rules of the service's mode."""
        assert self._rules is not None
        return self._rules

    @property
    def has_new_verdict(self) -> bool:
        """Whether this pass has paused the update, or rolled it back."""
        new, old = self.service, self.state.service
        assert new is not None
        assert old is not None
        is_paused = new.update_status is not None and new.update_status.state.is_paused
        is_new_pause = is_paused and new.update_status != old.update_status
        return is_new_pause or new.spec_version != old.spec_version

    def tasks(self) -> Iterator[Task]:
        """Iterate over the tasks of open slots, in no particular order."""
        return iter(tuple(self._tasks.values()))

    def troubled(self) -> Iterator[Task]:
        """Iterate over former tasks of quiet and stale slots: all whose state is not SHUTDOWN."""
        tasks = chain.from_iterable(
            self.closed.history.get(slot, ()) for slot in self.closed.troubled
        )
        return (task for task in tasks if task.status.state is not TaskState.SHUTDOWN)

    def starting(self, kind: Mapping[Slot, Task]) -> dict[Slot, Task]:
        """Return those of `quiet` or of `stale` whose task does not run yet."""
        return {slot: kind[slot] for slot in self.closed.starting if slot in kind}

    def unplaced(self) -> list[Task]:
        """Return the tasks of quiet slots that wait for a node."""
        return [
            self.closed.quiet[slot] for slot in self.closed.unplaced if slot in self.closed.quiet
        ]

    def slots(self) -> dict[Slot, list[Task]]:
        """Return the tasks of open slots, sorted by slot, without those that are being removed."""
        if len(self._order) != len(self._slots):
            self._order = sorted(self._slots)
        return {slot: rows for slot in self._order if (rows := self.rows(slot))}

    def rows(self, slot: Slot) -> list[Task]:
        """Return the tasks of an open slot, oldest first, without those that are being removed.

        The list is not to be changed, since the next caller may get the same one.
        """
        known = self._rows.get(slot)
        if known is not None:
            return known
        tasks = self._tasks
        rows = [
            tasks[task_id]
            for task_id in self._slots.get(slot, ())
            if tasks[task_id].desired_state is not TaskState.REMOVE
        ]
        if len(rows) > 1:
            rows.sort(key=_age)
        self._rows[slot] = rows
        return rows

    def former(self, slot: Slot) -> list[Task]:
        """Return the tasks of a slot of any kind, at least those that have ended."""
        return self.rows(slot) or self.closed.history.get(slot, [])

    def find_last_placed(self, task: Task) -> Task | None:
        """Return the newest other task of a task's slot that has had a node."""
        rows = reversed(self.former(slot_of(task)))
        return next((row for row in rows if row.node_id and row.id != task.id), None)

    def open(self, slot: Slot) -> list[Task]:
        """Add a quiet or stale slot's tasks to the draft; return the slot's tasks, oldest first."""
        task = self.closed.quiet.pop(slot, None) or self.closed.stale.pop(slot, None)
        if task is not None:
            for row in (*self.closed.history.pop(slot, ()), task):
                self._take_in(row)
        return self.rows(slot)

    def has_slot(self, slot: Slot) -> bool:
        """Tell whether a slot of any kind has a task that is not being removed."""
        is_closed = (
            slot in self.closed.finished or slot in self.closed.quiet or slot in self.closed.stale
        )
        return is_closed or slot in self.closed.deferred or bool(self.rows(slot))

    def removed_slots(self) -> list[Slot]:
        """Return the slots that had a task, and have none any more but those being removed."""
        return [slot for slot in sorted(self._slots) if not self.rows(slot)]

    def spec_of(self, task: Task) -> ServiceSpec:
        """Return the version of the service's spec that a task was created from."""
        return self.state.specs[task.spec_version]

    def get_pin(self, spec_version: int) -> VolumePin | None:
        """Return what the volumes of a version demand of its tasks."""
        return self.context.former_pins.get(spec_version, self.context.pin)

    def policy_of(self, task: Task) -> RestartPolicy:
        """Return the restart policy of a task; one of a job is not followed when it completes."""
        policy = self.spec_of(task).task.restart
        return policy_of_job(policy) if self.rules.is_job else policy

    def difference(self, spec_version: int) -> Difference:
        """Return how a version of the service's spec differs from the present one."""
        return self.versions.difference(spec_version)

    def is_present(self, task: Task) -> bool:
        """Tell whether a task is from the present spec, perhaps with other contents of its files.

        An update counts the attempts and failures of such tasks together, so that frequent new
        contents do not put off its end.
        """
        assert self.service is not None
        assert self.state.service is not None
        if task.spec_version == self.service.spec_version:
            return True
        if self.service.spec_version != self.state.service.spec_version:
            # This pass has just begun a rollback, and `difference` compares with the spec before.
            return False
        return self.difference(task.spec_version) is Difference.CONTENTS

    def is_gone(self, task: Task) -> bool:
        """Tell whether a task cannot be running, or its node will not report when it ends."""
        if is_over(task) or task.node_id not in self.nodes.answering or self.is_undelivered(task):
            return True
        # An outage delays no promotion, which has fenced the task on the former owner.
        pin = self.get_pin(task.spec_version) if task.node_id in self.nodes.held else None
        return pin is not None and pin.node_id not in {"", task.node_id}

    def is_undelivered(self, task: Task) -> bool:
        """Tell whether a held node has not accepted a task that can as well start elsewhere."""
        if task.node_id not in self.nodes.held or task.status.state is not TaskState.ASSIGNED:
            return False
        if self.service is None or self.service.is_one_off or self.rules.is_job:
            return False
        is_free = bool(task.slot) and not self.spec_of(task).task.container.keeps_writes
        return is_free and self.nodes.by_id[task.node_id].is_lost

    def has_room(self) -> bool:
        """Tell whether this pass may create another task; if not, ask for another pass."""
        if self._created >= CREATED_MAX:
            self.is_partial = True
        return not self.is_partial

    def create(
        self,
        slot: Slot,
        *,
        after: Task | None = None,
        desired: TaskState = TaskState.RUNNING,
        not_before: float = 0.0,
        spec_version: int = 0,
        node_id: NodeID = NO_NODE,
        moved_from: NodeID = NO_NODE,
        is_tentative: bool = False,
    ) -> Task:
        """Add a task in state NEW.

        Args:
            slot: the task's slot.
            after: the task that it follows. If that has the same spec version, the new task takes
                over its counts of restarts and failures.
            desired: the task's first desired state.
            not_before: the earliest time at which it may start, in seconds since the epoch.
            spec_version: the version of the service's spec; 0 means the present one.
            node_id: the only node on which it may be placed; "" for any, or for that of the slot.
            moved_from: the node whose task runs on until this one runs, if the slot is moved.
            is_tentative: whether the slot keeps its version until this task takes it over.
        """
        assert self.service is not None
        version = spec_version or self.service.spec_version
        attempts = None
        if rows := self.rows(slot):
            attempts = Attempts(number=1 + max(map(number_of, rows)))
            if after is not None and after.spec_version == version:
                is_present = version == self.service.spec_version
                spec = self.service.spec if is_present else self.state.specs[version]
                policy = spec.task.restart
                attempts = attempts_after(after, policy, number=attempts.number, now=self.now)
        task = Task(
            id=TaskID(new_id(self.rng)),
            created_at=self.now,
            service_id=self.service.id,
            spec_version=version,
            slot=slot[0],
            node_id=node_id or slot[1],
            moved_from=moved_from,
            is_tentative=is_tentative,
            desired_state=desired,
            not_before=not_before,
            attempts=attempts,
            status=TaskStatus(state=TaskState.NEW, timestamp=self.now, message="created"),
        )
        self._add(task)
        self._created += 1
        return task

    def stop(self, task: Task, reason: StopReason) -> None:
        """Order a task of the service to stop.

        Raises:
            InvariantViolationError: it is being removed, and the reason would keep it.
        """
        current = self._tasks[task.id]
        stopped = stop_task(current, reason, drain_seconds=self._drain_seconds(current))
        if stopped is not current:
            self._put(stopped)

    def recreate(self, task: Task, reason: StopReason) -> None:
        """Stop a task that has not started, and add one in its place that has no node yet."""
        self.stop(task, reason)
        successor = self.create(
            slot_of(task),
            desired=task.desired_state,
            not_before=task.not_before,
            spec_version=task.spec_version,
            moved_from=task.moved_from,
            is_tentative=task.is_tentative,
        )
        self._put(msgspec.structs.replace(successor, attempts=task.attempts))

    def want(self, task: Task, desired: TaskState) -> None:
        """Raise a task's desired state, without a reason. A pass stops tasks only with `stop`.

        Raises:
            InvariantViolationError: the present desired state is a later one.
        """
        current = self._tasks[task.id]
        assert desired in DESIRED_STATES
        if desired < current.desired_state:
            message = (
                f"desired state of task {task.id} may not go back "
                f"from {current.desired_state.name} to {desired.name}"
            )
            raise InvariantViolationError(message)
        if desired is not current.desired_state:
            drain_seconds = self._drain_seconds(current) if desired > TaskState.RUNNING else 0.0
            self._put(
                msgspec.structs.replace(current, desired_state=desired, drain_seconds=drain_seconds)
            )

    def set_tentative(self, task: Task, *, is_tentative: bool) -> None:
        """Record whether a task has yet to take its slot over."""
        current = self._tasks[task.id]
        if current.is_tentative != is_tentative:
            self._put(msgspec.structs.replace(current, is_tentative=is_tentative))

    def set_spared(self, task: Task, *, is_spared: bool) -> None:
        """Record whether failed health checks leave a task running."""
        current = self._tasks[task.id]
        if current.is_spared != is_spared:
            self._put(msgspec.structs.replace(current, is_spared=is_spared))

    def release(self, task: Task) -> None:
        """Let a READY task start.

        The status of one that has a node gets the present time, since the time-out of an update
        counts from that, and the task may have waited for hours through no fault of its own.
        """
        self.want(task, TaskState.RUNNING)
        current = self._tasks[task.id]
        if TaskState.ASSIGNED <= current.status.state < TaskState.RUNNING:
            status = msgspec.structs.replace(current.status, timestamp=self.now)
            self._put(msgspec.structs.replace(current, status=status))

    def _drain_seconds(self, task: Task) -> float:
        """Return how long a task runs on for its connections when it is to be stopped.

        The service's present labels count. A task of a removed service does not run on, nor does
        one whose node is down: another one runs in its place when the node is back. A host that
        shuts down does not wait either.
        """
        if self.service is None or task.node_id in self.nodes.departing:
            return 0.0
        is_serving = task.status.state is TaskState.RUNNING and task.node_id in self.nodes.answering
        return DRAIN_DELAY.of(self.service.spec.labels) if is_serving else 0.0

    def advance(self, task: Task, actor: Actor, state: TaskState, message: str) -> Task:
        """Change a task's state on behalf of `actor`, and return the changed task.

        Raises:
            InvariantViolationError: the actor may not make this change.
        """
        current = self._tasks[task.id]
        check_transition(actor, current.status.state, state, task.id)
        status = msgspec.structs.replace(
            current.status, state=state, timestamp=self.now, message=message, err="", wait=None
        )
        advanced = msgspec.structs.replace(current, status=status)
        self._put(advanced)
        return advanced

    def assign(
        self, task: Task, node_id: NodeID, generic: tuple[GenericResource, ...] = ()
    ) -> Task:
        """Assign a PENDING task to a node with some of its resources; return the changed task.

        A task of a global service has its node already, and can only be assigned to that one.
        """
        current = self._tasks[task.id]
        assert current.node_id in {"", node_id}
        if current.existing_volumes and node_id != current.home:
            current = msgspec.structs.replace(current, existing_volumes=())
        self._put(
            msgspec.structs.replace(current, node_id=node_id, generic=generic, has_claim=False)
        )
        return self.advance(
            task, Actor.SCHEDULER, TaskState.ASSIGNED, "scheduler assigned task to node"
        )

    def present_residents(self, node_id: NodeID) -> Iterator[Resident]:
        """Iterate over the tasks of all services on a node, as this pass has changed them."""
        residents = self.context.residents
        for resident in residents(node_id) if residents is not None else ():
            task_id = resident.task.id
            if task_id in self._evicted:
                yield msgspec.structs.replace(resident, task=self._evicted[task_id][1])
            elif task_id in self._tasks:
                yield msgspec.structs.replace(resident, task=self._tasks[task_id])
            elif task_id not in self._before:
                yield resident

    def evict(self, victim: Resident, reason: str) -> Task:
        """Stop a task of another service; return the changed task."""
        old = victim.task
        seconds = victim.drain_seconds if old.status.state is TaskState.RUNNING else 0.0
        new = stop_task(old, StopReason.PREEMPTED, drain_seconds=seconds, err=reason)
        self._evicted[old.id] = (old, new)
        return new

    def claim(self, task: Task, node_id: NodeID) -> Task:
        """Let a task wait for the end of others on a node; return the changed task."""
        current = self._tasks[task.id]
        claiming = msgspec.structs.replace(current, node_id=node_id, has_claim=True)
        self._put(claiming)
        return claiming

    def give_up_claim(self, task: Task) -> None:
        """Let a task that has waited for the end of others go anywhere again."""
        current = self._tasks[task.id]
        node_id = NO_NODE if task.slot else current.node_id
        self._put(msgspec.structs.replace(current, node_id=node_id, has_claim=False))

    def settle(self, task: Task, node_id: NodeID) -> None:
        """Note on which node the data of a task is."""
        self._put(msgspec.structs.replace(self._tasks[task.id], home=node_id))

    def expect_volumes(self, task: Task, names: tuple[str, ...]) -> None:
        """Note which volumes the node with a task's data must not create for it."""
        self._put(msgspec.structs.replace(self._tasks[task.id], existing_volumes=names))

    def connect(self, task: Task, places: tuple[NetworkAddresses, ...]) -> None:
        """Give a task its addresses."""
        self._put(msgspec.structs.replace(self._tasks[task.id], networks=places))

    def renew(self, task: Task) -> None:
        """Give a task the present version of the spec, whose contents its node then swaps in."""
        assert self.service is not None
        assert self.difference(task.spec_version) is Difference.CONTENTS
        version = self.service.spec_version
        self._put(msgspec.structs.replace(self._tasks[task.id], spec_version=version))

    def explain(self, task: Task, reason: str, kind: WaitKind | None = None) -> None:
        """Store in the status of an open slot's task what it waits for."""
        current = self._tasks[task.id]
        if current.status.err != reason:
            status = msgspec.structs.replace(current.status, err=reason, wait=kind)
            self._put(msgspec.structs.replace(current, status=status))

    def show_wait(self, task: Task, wait: Wait) -> None:
        """Store a wait in the status of any task, unless that has its message already."""
        if task.status.err != wait.reason:
            self.open(slot_of(task))
            self.explain(task, wait.reason, wait.kind)

    def wait(self, wait: Wait, task: Task | None = None) -> None:
        """Note that a task waits, or else the update, and ask for the pass that looks again."""
        self.waits.met.append((wait, task))
        if wait.recheck_at is not None:
            self.wake(wait.recheck_at)

    def changed_at(self, task: Task) -> float:
        """Return when a task was changed last, perhaps by this pass."""
        is_unchanged = self._before.get(task.id, task) is task
        return task.updated_at if is_unchanged else self.now

    def delete(self, task: Task) -> None:
        """Delete a task."""
        del self._tasks[task.id]
        del self._slots[slot_of(task)][task.id]
        self._rows.pop(slot_of(task), None)

    def wake(self, at: float) -> None:
        """Ask for another pass at this time (seconds since the epoch), or earlier."""
        if self._wake_at is None or at < self._wake_at:
            self._wake_at = at

    def changes(self) -> list[tuple[Task, Task]]:
        """Return the tasks that the pass has changed so far, each as it was and as it is now."""
        after, before = self._tasks, self._before
        return [
            (before[i], after[i])
            for i in _sorted(i for i in after if i in before and after[i] is not before[i])
        ]

    def plan(self) -> ServicePlan:
        """Return all changes that the pass has made, each list sorted by ID."""
        after, before = self._tasks, self._before
        return ServicePlan(
            created=tuple(after[i] for i in _sorted(after.keys() - before.keys())),
            updated=(*self.changes(), *(self._evicted[i] for i in _sorted(self._evicted))),
            deleted=tuple(before[i] for i in _sorted(before.keys() - after.keys())),
            service=self.service if self.service is not self.state.service else None,
            wake_at=self._wake_at,
            is_short=self.is_short,
            is_partial=self.is_partial,
        )


def _age(task: Task) -> tuple[bool, int, float, TaskID]:
    """Return the key that sorts the tasks of a slot from old to new, with a wanted task last.

    Times come after the tasks' numbers, since the clocks of successive leaders may differ.
    """
    return (is_wanted(task), number_of(task), task.created_at, task.id)


def _sorted(ids: Iterable[TaskID]) -> list[TaskID]:
    return sorted(ids)
