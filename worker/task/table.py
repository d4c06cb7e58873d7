"""All tasks of this node, and its published ports. Pure.

Each task has its own `TaskMachine`, to which this table passes the task's events. The table itself
decides what concerns several tasks: whether a host port is free, which containers belong to no
task, and the published ports of all running tasks together. Only one `PublishPorts` is running at a
time. Tasks that wait until their ports are open or closed get their event when suitable ports have
been applied.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator, Mapping, Sequence
from operator import attrgetter

import msgspec

from overlay.api import PublishedPort
from proto.ids import ContainerID, TaskID, container_id_of
from proto.objects import PortMode, TaskStatus
from proto.services.choices import PUBLISH_ADDRESS
from proto.states import TaskState
from worker.api import Assignment, AssignmentChanges, CompleteAssignments
from worker.runtime.api import ContainerState
from worker.task.events import (
    Assigned,
    Event,
    Forget,
    Found,
    Instruction,
    MachineInstruction,
    Observation,
    PortsApplied,
    PortsFailed,
    Prepared,
    Publish,
    Published,
    PublishFailed,
    PublishPorts,
    RemoveStray,
    Report,
    ReportBug,
    Start,
    StartFailed,
    StrayKept,
    Tick,
    Unassigned,
    Withdraw,
    Withdrawn,
)
from worker.task.machine import TaskMachine
from worker.task.phases import PHASES_WITH_PROCESS
from worker.task.ports import (
    Claim,
    conflict,
    conflict_sentence,
    published_ports,
    with_host_ports,
    with_known_numbers,
)

_NUMBER = attrgetter("published_port")

PORTS_RETRY_SECONDS = 2.0
STRAY_RETRY_SECONDS = 10.0
ABANDONED = "task: internal error in the node's agent; see the node's log"


class Remains(msgspec.Struct, frozen=True, kw_only=True):
    """The container and the status that an earlier daemon has left of a task."""

    container: ContainerState
    prepared: Prepared | None = None


class TaskTable:
    """The tasks of this node.

    Attributes:
        machines: the machine of each task; callers must not change them.
    """

    def __init__(self) -> None:
        """Begin without tasks."""
        self.machines: dict[TaskID, TaskMachine] = {}
        self._remains: dict[ContainerID, Remains] = {}
        # Containers without a task that are removed when no published port leads to them any more.
        self._strays: dict[ContainerID, Remains | None] = {}
        # Containers that could not be removed, and the time of the next attempt.
        self._kept_until: dict[ContainerID, float] = {}
        self._again: dict[TaskID, Assignment] = {}
        self._held_starts: dict[TaskID, Start] = {}
        self._timers: list[tuple[float, TaskID]] = []
        self._timer_of: dict[TaskID, float] = {}
        self._is_ports_changed = True
        self._ports_applied: tuple[PublishedPort, ...] | None = None
        self._ports_asked: tuple[PublishedPort, ...] | None = None
        self._waiting: dict[TaskID, type[Publish | Withdraw]] = {}
        self._answered_next: dict[TaskID, type[Publish | Withdraw]] = {}
        self._ports_retry_at: float | None = None

    def adopt(
        self,
        stored: Sequence[tuple[Assignment, TaskStatus | None]],
        remains: Mapping[ContainerID, Remains],
        now: float,
    ) -> list[Instruction]:
        """Adopt the tasks and containers of an earlier daemon; called once, before any event."""
        assert not self.machines
        self._remains = dict(remains)
        out: list[Instruction] = []
        for assignment, status in sorted(stored, key=lambda one: not _has_numbers(*one)):
            out += self._begin(assignment, status, now)
        return out + self._settle_ports(now)

    def handle(self, event: Event, now: float) -> list[Instruction]:
        """Process one event; return the instructions, in order.

        Events of tasks that do not exist any more are ignored.
        """
        match event:
            case CompleteAssignments(assignments=assignments):
                out = self._complete(assignments, now)
            case AssignmentChanges(updated=updated, removed=removed):
                out = [i for a in updated for i in self._assign(a, now)]
                out += [i for task_id in removed for i in self._unassign(task_id, now)]
            case PortsApplied():
                out = self._ports_answered(now, error="")
            case PortsFailed(error=error):
                out = self._ports_answered(now, error=error)
            case StrayKept(container_id=container_id):
                self._kept_until[container_id] = now + STRAY_RETRY_SECONDS
                out = []
            case _:
                out = self._give(event, now)
        held, self._held_starts = self._held_starts, {}
        for task_id, start in held.items():
            if task_id in self.machines:
                out += self._start(self.machines[task_id], start, now)
        return out + self._settle_ports(now)

    def tick(self, now: float) -> list[Instruction]:
        """Process all timers that have expired."""
        out: list[Instruction] = []
        while self._timers and self._timers[0][0] <= now:
            due, task_id = heapq.heappop(self._timers)
            if self._timer_of.get(task_id) == due:
                del self._timer_of[task_id]
                out += self._give(Tick(task_id), now)
        if self._ports_retry_at is not None and self._ports_retry_at <= now:
            self._ports_retry_at = None
        for container_id in [i for i, due in self._kept_until.items() if due <= now]:
            del self._kept_until[container_id]
            self._strays[container_id] = None
        return out + self._settle_ports(now)

    def next_timer(self) -> float | None:
        """Return the time at which `tick` has to be called; it may then have nothing to do."""
        first = self._timers[0][0] if self._timers else None
        stray = min(self._kept_until.values(), default=None)
        times = [t for t in (first, self._ports_retry_at, stray) if t is not None]
        return min(times, default=None)

    def stamp(self, report: Report, wall: float) -> TaskStatus:
        """Return the status to store for a report: the task's newest one, with its time."""
        machine = self.machines.get(report.task_id)
        if machine is None:
            return msgspec.structs.replace(report.status, timestamp=wall)
        return machine.stamp(wall)

    @property
    def has_unknown_containers(self) -> bool:
        """Whether there are containers of an earlier daemon whose tasks only a manager can name."""
        return bool(self._remains)

    def check(self) -> None:
        """Assert what must hold between two events."""
        for task_id, machine in self.machines.items():
            machine.check()
            assert machine.task_id == task_id
            assert machine.next_timer() == self._timer_of.get(task_id)
        assert set(self._timer_of) <= set(self.machines)
        for task_id in self._again:
            assert not self.machines[task_id].is_assigned
        hosted = [
            (port.published_port, port.protocol)
            for machine in self._holders()
            for port in self._claim(machine).ports
            if port.publish_mode is PortMode.HOST
        ]
        assert len(hosted) == len(set(hosted))

    # --- assignments ---

    def _complete(self, assignments: Sequence[Assignment], now: float) -> list[Instruction]:
        out: list[Instruction] = []
        wanted = {assignment.task.id for assignment in assignments}
        for assignment in sorted(assignments, key=lambda one: not _has_numbers(one, None)):
            is_known = assignment.task.id in self.machines
            out += self._assign(assignment, now)
            out += self._remind(assignment) if is_known else []
        for task_id in [i for i in self.machines if i not in wanted]:
            out += self._unassign(task_id, now)
        # All other containers of an earlier daemon belong to no task.
        self._strays |= self._remains
        self._remains = {}
        return out

    def _remind(self, assignment: Assignment) -> list[Instruction]:
        """Report a task's status again if the manager of a new session has an older one."""
        machine, known = self.machines[assignment.task.id], assignment.task.status
        own = machine.status
        has_changed = own.files != known.files or own.is_failing_checks != known.is_failing_checks
        is_newer = own.state > known.state or (own.state is known.state and has_changed)
        if not machine.is_assigned or not is_newer:
            return []
        return [Report(machine.task_id, machine.status)]

    def _assign(self, assignment: Assignment, now: float) -> list[Instruction]:
        task_id = assignment.task.id
        machine = self.machines.get(task_id)
        if machine is None:
            return self._begin(assignment, None, now)
        if not machine.is_assigned:
            # The task was assigned again while its former container is being removed.
            self._again[task_id] = assignment
            return []
        if machine.assignment == assignment:
            return []
        return self._give(Assigned(task_id, assignment), now)

    def _unassign(self, task_id: TaskID, now: float) -> list[Instruction]:
        self._again.pop(task_id, None)
        machine = self.machines.get(task_id)
        if machine is None or not machine.is_assigned:
            return []
        return self._give(Unassigned(task_id), now)

    def _begin(
        self, assignment: Assignment, status: TaskStatus | None, now: float
    ) -> list[Instruction]:
        task_id = assignment.task.id
        machine = self.machines[task_id] = TaskMachine(assignment, status=status)
        container_id = container_id_of(task_id)
        is_stray = container_id in self._strays or container_id in self._kept_until
        remains = self._remains.pop(container_id, None) or self._strays.pop(container_id, None)
        self._kept_until.pop(container_id, None)
        if remains is None and is_stray:
            # It is not known how much of the container is left, so that is removed first when
            # the container is created again.
            state = ContainerState(id=container_id, name="", state="broken")
            remains = Remains(container=state)
        if remains is None:
            return self._give(Found(task_id), now)
        out = self._give(Found(task_id, remains.container, remains.prepared), now)
        if machine.is_holding_ports:
            # The task had started, but its host ports may not have been reported yet.
            self._number_host_ports(machine)
        return out

    # --- one task ---

    def _give(self, event: Observation, now: float) -> list[Instruction]:
        machine = self.machines.get(event.task_id)
        if machine is None:
            return []
        was_published, ports = machine.is_published, machine.ports
        labels = machine.assignment.spec.labels
        try:
            instructions = machine.handle(event, now)
        except AssertionError as bug:
            # A bug in the handling of one task must not stop the others, so only this task fails.
            return [ReportBug(event.task_id, str(bug)), *self._abandon(machine)]
        self._is_ports_changed |= machine.is_published != was_published or machine.ports != ports
        self._is_ports_changed |= bool(ports) and machine.assignment.spec.labels != labels
        self._plan_timer(machine)
        return self._take(machine, instructions, now)

    def _abandon(self, machine: TaskMachine) -> list[Instruction]:
        """Let a task fail after a bug in its handling, and remove its container."""
        task_id = machine.task_id
        del self.machines[task_id]
        for index in (self._timer_of, self._waiting, self._answered_next, self._again):
            index.pop(task_id, None)
        self._is_ports_changed = True
        out: list[Instruction] = []
        if machine.is_assigned and not machine.status.state.is_terminal:
            status = msgspec.structs.replace(
                machine.status, state=TaskState.FAILED, err=ABANDONED, timestamp=0.0
            )
            out.append(Report(task_id, status))
        self._strays[container_id_of(task_id)] = None
        return out

    def _plan_timer(self, machine: TaskMachine) -> None:
        """Add the machine's next timer to the heap; its older timers are ignored."""
        due = machine.next_timer()
        if due is None:
            self._timer_of.pop(machine.task_id, None)
        elif self._timer_of.get(machine.task_id) != due:
            self._timer_of[machine.task_id] = due
            heapq.heappush(self._timers, (due, machine.task_id))

    def _take(
        self, machine: TaskMachine, instructions: Sequence[MachineInstruction], now: float
    ) -> list[Instruction]:
        """Process the instructions that concern the table, and return the others."""
        out: list[Instruction] = []
        for instruction in instructions:
            match instruction:
                case Publish() | Withdraw():
                    self._waiting[machine.task_id] = type(instruction)
                    self._answered_next.pop(machine.task_id, None)
                case Start():
                    out += self._start(machine, instruction, now)
                case Forget():
                    out.append(instruction)
                    out += self._forget(machine, now)
                case _:
                    out.append(instruction)
        return out

    def _start(self, machine: TaskMachine, start: Start, now: float) -> list[Instruction]:
        if self._has_former_writer(machine):
            self._held_starts[machine.task_id] = start
            return []
        if machine.has_ports:
            self._number_host_ports(machine)
            refused = conflict(self._claim(machine), self._rivals(machine))
            if refused is not None:
                return self._give(StartFailed(machine.task_id, conflict_sentence(refused)), now)
        return [start]

    def _has_former_writer(self, machine: TaskMachine) -> bool:
        """Tell whether a task of the same slot still runs on its data, unknown to the managers.

        They order the starts and stops of all that they know. A restored cluster knows fewer.
        """
        task = machine.assignment.task
        return machine.assignment.spec.task.container.keeps_writes and any(
            not other.is_assigned
            and other.phase in PHASES_WITH_PROCESS
            and other.assignment.task.service_id == task.service_id
            and other.assignment.task.slot == task.slot
            for other in self.machines.values()
        )

    def _number_host_ports(self, machine: TaskMachine) -> None:
        ports = with_host_ports(self._claim(machine), self._other_claims(machine))
        machine.host_ports = tuple(p for p in ports if p.publish_mode is PortMode.HOST)

    def _other_claims(self, machine: TaskMachine) -> Iterator[Claim]:
        return (self._claim(other) for other in self._holders() if other is not machine)

    def _rivals(self, machine: TaskMachine) -> Iterator[Claim]:
        """Return the claims of the other tasks that have one of a task's port numbers."""
        numbers = {port.published_port for port in (*machine.ports, *machine.host_ports)}
        return (
            self._claim(other)
            for other in self._holders()
            if other is not machine
            and not numbers.isdisjoint(map(_NUMBER, other.ports + other.host_ports))
        )

    def count_starting(self) -> int:
        """Count the tasks that are to run, and do not yet."""
        return sum(
            machine.status.state < TaskState.RUNNING
            and machine.assignment.task.desired_state is TaskState.RUNNING
            for machine in self.machines.values()
        )

    def _forget(self, machine: TaskMachine, now: float) -> list[Instruction]:
        task_id = machine.task_id
        del self.machines[task_id]
        again = self._again.pop(task_id, None)
        return [] if again is None else self._begin(again, None, now)

    # --- ports ---

    def _holders(self) -> Iterator[TaskMachine]:
        return (m for m in self.machines.values() if m.has_ports and m.is_holding_ports)

    def _claim(self, machine: TaskMachine) -> Claim:
        task = machine.assignment.task
        return Claim(
            task_id=task.id,
            service_id=task.service_id,
            created_at=task.created_at,
            slot=task.slot,
            address="" if machine.prepared is None else machine.prepared.address,
            ports=with_known_numbers(machine.ports, machine.host_ports),
            host_address=PUBLISH_ADDRESS.of(machine.assignment.spec.labels),
        )

    def _settle_ports(self, now: float) -> list[Instruction]:
        """Request the published ports of all tasks, unless another request is running.

        While containers of an earlier daemon wait for their assignments, their ports stay open.
        """
        out: list[Instruction] = []
        while self._ports_asked is None and self._ports_retry_at is None and not self._remains:
            if self._is_ports_changed or self._ports_applied is None:
                claims = [self._claim(m) for m in self.machines.values() if m.is_published]
                wanted = published_ports(claims)
                self._is_ports_changed = False
            else:
                wanted = self._ports_applied
            if wanted != self._ports_applied:
                self._ports_asked = wanted
                self._answered_next, self._waiting = self._waiting, {}
                out.append(PublishPorts(wanted))
            elif self._waiting:
                self._answered_next, self._waiting = self._waiting, {}
                out += self._answer(Published, now)
            else:
                break
        if self._ports_asked is None and not self._remains:
            out += [RemoveStray(container_id) for container_id in sorted(self._strays)]
            self._strays = {}
        return out

    def _ports_answered(self, now: float, *, error: str) -> list[Instruction]:
        assert self._ports_asked is not None
        asked, self._ports_asked = self._ports_asked, None
        if not error:
            self._ports_applied = asked
            return self._answer(Published, now)
        self._ports_applied = None
        self._ports_retry_at = now + PORTS_RETRY_SECONDS
        return self._answer(lambda task_id: PublishFailed(task_id, error), now)

    def _answer(
        self, opened: Callable[[TaskID], Published | PublishFailed], now: float
    ) -> list[Instruction]:
        answered, self._answered_next = self._answered_next, {}
        out: list[Instruction] = []
        for task_id, request in answered.items():
            is_closing = request is Withdraw
            out += self._give(Withdrawn(task_id) if is_closing else opened(task_id), now)
        return out


def _has_numbers(assignment: Assignment, status: TaskStatus | None) -> bool:
    """Tell whether the numbers of a task's host ports are known.

    Such tasks are adopted first, so that no other task gets one of their numbers.
    """
    return bool(assignment.task.status.host_ports or (status is not None and status.host_ports))
