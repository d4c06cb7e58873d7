"""Foretells what the cluster would do after a change, on a copy of its state. Pure.

The passes are those of the real orchestrator, in virtual time: nothing here decides about tasks.
Only the nodes are pretended. They start a task in the time that the service's tasks have taken so
far, and stop it at once, or after its grace period if an earlier task had to be killed. Images are
taken to be on every node, and no task fails. A node that is killed answers nothing, and is DOWN
when its heartbeats have been missing for as long as the cluster's settings say.

A task of a job completes after as long as the job's tasks have run so far; if none has completed
yet, it runs on. For schedules the date stands still: runs in progress go on and end, and no later
one begins, since there would be no end to them. Services are not scaled by what their tasks use.
"""

from __future__ import annotations

import heapq
import random
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from math import inf
from statistics import median

import msgspec

from manager.allocator.addresses import AddressAllocator
from manager.allocator.endpoints import allocate_places
from manager.allocator.growth import grow
from manager.orchestrator.jobs.scheduled import has_due_run, write_runs
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.passes import step
from manager.orchestrator.plan import ServicePlan
from manager.orchestrator.replacing.serving import is_preflight
from manager.orchestrator.storing import history_limit_of, split, state_of, write
from manager.orchestrator.volumes.replicated import foresee_pin
from manager.orchestrator.waits.dependencies import (
    Dependents,
    find_start_wait,
    find_update_wait,
    join_names,
)
from manager.store.tables import View
from manager.store.tasks.occupancy import most_important_first, needs_in, residents_in
from manager.store.tasks.slots import is_wanted, slot_of
from manager.store.transaction import Transaction
from manager.store.volumes.locations import note_volume_use
from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import NANOSECONDS, Node, NodeState, Task, TaskStatus, is_job, spec_version_id
from proto.states import TaskState
from scheduler import Usage

SECONDS_MAX = 3600.0
"""For how much virtual time a simulation goes on at most."""
PASSES_MAX = 50_000
START_SECONDS = 0.2
"""How long a task of a service takes to run of which none has run yet."""
STOP_SECONDS = 0.1
GRACE_SECONDS = 10.0
KILLED_EXIT_CODE = 137

type FailOver = Callable[[Transaction, NodeID, frozenset[NodeID]], None]
"""Moves the replicated volumes of a lost node, given all nodes that are killed."""


class Arrival(msgspec.Struct, frozen=True):
    """A task that would be given to a node.

    Attributes:
        seconds: from the change until the task runs; None if it does not within the simulation.
        service_id: the task's service.
        slot: the number of its slot; 0 in a global service.
        came_from: the node of the slot's task before it; "" for a new slot.
        node_id: its node.
    """

    seconds: float | None
    service_id: ServiceID
    slot: int
    came_from: NodeID
    node_id: NodeID


class Shortage(msgspec.Struct, frozen=True):
    """Tasks of a service that would wait in the end, and why the first of them does."""

    service_id: ServiceID
    tasks: int
    reason: str


class Forecast(msgspec.Struct, frozen=True):
    """What would happen.

    Attributes:
        arrivals: the tasks that nodes would be given, in the order of the decisions.
        shortages: what would find no place.
        seconds: after how long the last task has changed. The completion of a task that ran before
            the change does not count, but whatever starts because of it does.
        is_settled: whether nothing would change any more after that.
    """

    arrivals: tuple[Arrival, ...]
    shortages: tuple[Shortage, ...]
    seconds: float
    is_settled: bool


class _Pace(msgspec.Struct, frozen=True):
    """How long the tasks of a service take; `run_seconds` is None if they run until stopped."""

    start_seconds: float
    run_seconds: float | None
    stop_seconds: float


class Simulation:
    """A copy of the cluster's state that goes through virtual time.

    Attributes:
        view: the state at the present moment.
    """

    def __init__(
        self, view: View, *, now: float, rng: random.Random, fail_over: FailOver = lambda *_: None
    ) -> None:
        """Begin with the state after the user's changes, at `now` (seconds since the epoch)."""
        self._fail_over = fail_over
        self.view = self._first_view = view
        self._began = self._now = now
        self._rng = rng
        self._usage = Usage((), lambda task: needs_in(self.view, task))
        self._nodes = Nodes(view.nodes)
        self._silent: frozenset[NodeID] = frozenset()
        self._affected: list[ServiceID] = []
        self._dirty: dict[ServiceID, None] = {}
        self._round: deque[ServiceID] = deque()
        self._short: dict[ServiceID, None] = {}
        self._dependents = Dependents()
        self._paces: dict[ServiceID, _Pace] = {}
        self._queue: list[tuple[float, int, TaskID | ServiceID | NodeID]] = []
        self._count = 0
        self._changed_at = now
        self._given: dict[TaskID, NodeID] = {}
        self._running: dict[TaskID, float] = {}
        self._arrived: dict[TaskID, Task] = {}
        self._completes_at: dict[TaskID, float] = {}

    def run(
        self,
        killed: Iterable[NodeID] = (),
        *,
        services: Iterable[ServiceID] | None = None,
        checkpoint: Callable[[], None] = lambda: None,
    ) -> Forecast:
        """Let nodes die at the beginning, and return what happens until nothing changes.

        `services` are those that may need a pass; by default all. `checkpoint` is called again and
        again, and ends the simulation by raising an error.
        """
        self._affected = sorted(
            (s.id for s in self.view.services) if services is None else services
        )
        self._silent = frozenset(killed)
        cluster = self.view.cluster
        assert cluster is not None
        spec = cluster.spec
        silence = spec.dispatcher_heartbeat_ns * spec.dispatcher_heartbeats_missed_max
        for node_id in sorted(self._silent):
            self._later(self._began + silence / NANOSECONDS, node_id)
        self._mark_all()
        for task in sorted(self.view.tasks, key=lambda task: task.id):
            checkpoint()
            self._usage.apply(None, task)
            self._react(task)
        passes = 0
        while passes < PASSES_MAX:
            checkpoint()
            if self._dirty:
                if not self._round:
                    self._round.extend(most_important_first(self.view, self._dirty))
                service_id = self._round.popleft()
                del self._dirty[service_id]
                self._pass(service_id)
                passes += 1
            elif not self._queue or self._queue[0][0] > self._began + SECONDS_MAX:
                break
            else:
                self._advance()
        return self._forecast()

    def _later(self, at: float, what: TaskID | ServiceID | NodeID) -> None:
        self._count += 1
        heapq.heappush(self._queue, (at, self._count, what))

    def _mark_all(self) -> None:
        self._dirty |= dict.fromkeys(self._affected)

    def _advance(self) -> None:
        """Go to the next moment at which something is due, and let all of it happen."""
        self._now = max(self._now, self._queue[0][0])
        while self._queue and self._queue[0][0] <= self._now:
            self._happen(heapq.heappop(self._queue)[-1])

    def _happen(self, what: TaskID | ServiceID | NodeID) -> None:
        """Let a task change, a node be found dead, or a service have the pass that it asked for."""
        if (task := self.view.tasks.get(what)) is not None:
            self._report(task)
        elif (node := self.view.nodes.get(what)) is not None:
            self._lose(node)
        elif what in self.view.services:
            self._dirty[ServiceID(what)] = None

    def _lose(self, node: Node) -> None:
        tx = Transaction(self.view, self._now)
        status = msgspec.structs.replace(node.status, state=NodeState.DOWN)
        tx.update(msgspec.structs.replace(node, status=status, down_since=self._now))
        self._fail_over(tx, node.id, self._silent)
        self.view = tx.to_view()
        self._nodes = Nodes(self.view.nodes)
        self._mark_all()

    def _pass(self, service_id: ServiceID) -> None:
        """Run a pass of the orchestrator, store its plan, and let the nodes begin."""
        if has_due_run(self.view, service_id, self._nodes, self._began):
            tx = Transaction(self.view, self._now)
            write_runs(tx, service_id, self._nodes, self._began)
            self.view = tx.to_view()
            self._mark_dependents(service_id)
        view = self.view
        start_wait = find_start_wait(view, service_id, self._now)
        update_wait = find_update_wait(view, service_id)
        self._dependents.set(service_id, join_names(start_wait, update_wait))
        addresses = AddressAllocator(view)
        plan = step(
            state_of(view, service_id),
            nodes=self._nodes,
            usage=self._usage,
            history_limit=history_limit_of(view),
            now=self._now,
            rng=self._rng,
            addresses=partial(allocate_places, view, addresses),
            obstacle=start_wait,
            update_obstacle=update_wait,
            cluster_labels=view.cluster.spec.labels if view.cluster else {},
            residents=residents_in(view),
            pin=foresee_pin(view, service_id),
            view=view,
        )
        self._short.pop(service_id, None)
        if plan.is_short:
            self._short[service_id] = None
        if plan.wake_at is not None:
            self._later(plan.wake_at, service_id)
        if plan.is_partial or not plan.is_empty:
            self._dirty[service_id] = None
        for part in split(plan):
            tx = Transaction(self.view, self._now)
            is_stored = write(tx, part)
            assert is_stored  # Nobody else changes this state.
            self.view = tx.to_view()
            self._follow(part)
        for network_id in sorted(addresses.growing):
            tx = Transaction(self.view, self._now)
            grow(tx, network_id)
            self.view = tx.to_view()
            self._dirty[service_id] = None
        if not plan.is_empty:
            self._mark_dependents(service_id)

    def _mark_dependents(self, service_id: ServiceID) -> None:
        if (service := self.view.services.get(service_id)) is not None:
            self._dirty |= dict.fromkeys(self._dependents.of(service.spec.name))

    def _follow(self, plan: ServicePlan) -> None:
        changes = [(None, task) for task in plan.created] + list(plan.updated)
        # A plan's order is that of random IDs, which would tell a reader nothing.
        changes.sort(key=lambda change: change[1].slot)
        for old, new in (*changes, *((task, None) for task in plan.deleted)):
            if self._usage.apply(old, new):
                self._dirty.update(self._short)
            if new is None:
                continue
            self._dirty[new.service_id] = None
            if new.status.state is TaskState.ASSIGNED and new.id not in self._given:
                is_new = old is None or old.status.state < TaskState.ASSIGNED
                if is_new:
                    self._given[new.id] = self._node_before(new)
                    self._arrived[new.id] = new
            self._react(new)

    def _node_before(self, task: Task) -> NodeID:
        """Return the node of the task before this one in its slot."""
        others = self.view.tasks.find("slot", (task.service_id, task.slot))
        rows = [one for one in others if one.id != task.id and slot_of(one) == slot_of(task)]
        last = max(rows, key=lambda one: (one.created_at, one.id), default=None)
        return last.node_id if last is not None else NodeID("")

    def _react(self, task: Task) -> None:
        """Let a task's node begin with what it is told, unless it is dead."""
        state = task.status.state
        if task.node_id not in self._nodes.answering or task.node_id in self._silent:
            return
        if not TaskState.ASSIGNED <= state <= TaskState.RUNNING:
            return
        pace = self._pace(task.service_id)
        if task.desired_state > TaskState.RUNNING:
            seconds = pace.stop_seconds + task.drain_seconds if state is TaskState.RUNNING else 0.0
            self._later(self._now + seconds, task.id)
        elif state is not TaskState.RUNNING:
            if task.desired_state is TaskState.RUNNING:
                self._later(self._now + pace.start_seconds, task.id)
            elif is_preflight(task):
                self._later(self._now, task.id)
        elif pace.run_seconds is not None and task.id not in self._completes_at:
            self._completes_at[task.id] = task.status.running_at + pace.run_seconds
            self._later(self._completes_at[task.id], task.id)

    def _report(self, task: Task) -> None:
        """Let a task complete, or reach the state that it is to have if it is not there yet."""
        if task.status.state > TaskState.RUNNING:
            return
        state = TaskState.RUNNING if is_wanted(task) else TaskState.SHUTDOWN
        if self._completes_at.get(task.id, inf) <= self._now:
            state = TaskState.COMPLETE
        if task.desired_state is TaskState.READY:
            state = TaskState.READY if task.is_tentative else task.status.state
        if state is task.status.state:
            return
        is_running = state is TaskState.RUNNING
        status = TaskStatus(
            state=state,
            timestamp=self._now,
            running_at=self._now if is_running else task.status.running_at,
            err="" if is_running else task.status.err,
        )
        tx = Transaction(self.view, self._now)
        changed = tx.update(msgspec.structs.replace(task, status=status))
        note_volume_use(tx, task, changed)
        self.view = tx.to_view()
        if state is not TaskState.COMPLETE or task.id in self._running:
            self._changed_at = self._now
        if is_running:
            self._running[task.id] = self._now
            self._react(changed)
        if self._usage.apply(task, changed):
            self._dirty.update(self._short)
        self._dirty[task.service_id] = None
        self._mark_dependents(task.service_id)

    def _pace(self, service_id: ServiceID) -> _Pace:
        """Return how long tasks of a service take, by those that it had at the beginning."""
        pace = self._paces.get(service_id)
        if pace is None:
            tasks = list(self._first_view.tasks.find("service_id", service_id))
            service = self._first_view.services.get(service_id)
            is_of_job = service is not None and is_job(service.spec.mode)
            pace = self._paces[service_id] = _Pace(
                start_seconds=_start_seconds(tasks),
                run_seconds=_run_seconds(tasks) if is_of_job else None,
                stop_seconds=self._stop_seconds(tasks),
            )
        return pace

    def _stop_seconds(self, tasks: Iterable[Task]) -> float:
        for task in tasks:
            if (
                task.status.state is TaskState.SHUTDOWN
                and task.status.exit_code == KILLED_EXIT_CODE
            ):
                row = self._first_view.spec_versions.get(
                    spec_version_id(task.service_id, task.spec_version)
                )
                container = row.spec.task.container if row is not None else None
                if container is None or container.stop_signal in {"KILL", "SIGKILL", "9"}:
                    continue
                grace = container.stop_grace_period_ns
                return GRACE_SECONDS if grace is None else grace / NANOSECONDS
        return STOP_SECONDS

    def _is_awaited(self, what: TaskID | ServiceID | NodeID, *, has_shortages: bool) -> bool:
        """Tell whether something that is due after the simulation's end belongs to the answer.

        The completion of a task that ran before the change does only if tasks wait, which may get
        its room.
        """
        if what not in self._completes_at:
            return True
        task = self.view.tasks.get(what)
        if task is None or task.status.state.is_terminal:
            return False
        return has_shortages or task.id in self._running or not is_wanted(task)

    def _forecast(self) -> Forecast:
        arrivals = tuple(
            Arrival(
                seconds=self._running[task_id] - self._began if task_id in self._running else None,
                service_id=self._arrived[task_id].service_id,
                slot=self._arrived[task_id].slot,
                came_from=before,
                node_id=self._arrived[task_id].node_id,
            )
            for task_id, before in self._given.items()
        )
        waiting: dict[ServiceID, list[Task]] = {}
        for task in sorted(self.view.tasks, key=lambda task: (task.slot, task.id)):
            if is_wanted(task) and task.status.state < TaskState.ASSIGNED:
                waiting.setdefault(task.service_id, []).append(task)
        shortages = tuple(
            Shortage(service_id, len(tasks), tasks[0].status.err)
            for service_id, tasks in sorted(waiting.items())
            if service_id in self.view.services  # The tasks of a removed one may not know it yet.
        )
        is_settled = not self._dirty and not any(
            self._is_awaited(what, has_shortages=bool(shortages)) for _, _, what in self._queue
        )
        return Forecast(arrivals, shortages, self._changed_at - self._began, is_settled)


def _start_seconds(tasks: Iterable[Task]) -> float:
    """Return how long tasks have taken from their creation until they ran.

    Those that took the place of others had to wait for the end of these, so first ones count more.
    """
    ran = [task for task in tasks if task.status.running_at]
    first = [task for task in ran if task.attempts is None]
    seconds = [task.status.running_at - task.created_at for task in first or ran]
    return max(median(seconds), 0.0) if seconds else START_SECONDS


def _run_seconds(tasks: Iterable[Task]) -> float | None:
    """Return how long tasks of a job have run until they completed; None if none has."""
    ends = [task.status for task in tasks if task.status.state is TaskState.COMPLETE]
    # A task may be so short that its node never reports it as running.
    seconds = [end.timestamp - end.running_at if end.running_at else 0.0 for end in ends]
    return max(median(seconds), 0.0) if seconds else None
