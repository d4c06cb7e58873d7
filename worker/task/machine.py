"""The state machine of one task on this node: events in, instructions out. Pure.

A task has a *state* and a *phase*. The state is reported to the manager. It only goes forward
(`proto.states`), and each step is reported. The phase says what is being done with the container.
Most phases have exactly one running operation, and the event that ends the operation ends the
phase. Requests to stop the task (a new desired state, the end of the assignment, a failed health
check) may come at any time. They take effect at once, or when the running operation has ended.

The phases and their table are in `phases.py`.

The process may also end in the phases PROBING, PUBLISHING and RUNNING (`Exited`). The next phase is
then RELEASING if the task has open ports, otherwise DETACHING. An ended container is kept until its
assignment ends, as users may want its logs. A container that never started has no logs and is
removed at once. Ports are closed *before* the stop signal, so that a stopping process gets no new
connections, and before the container's address is released. Between both, a container may run on
for its open connections (DRAINING).
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple, assert_never

import msgspec

from proto.errors import InvariantViolationError
from proto.ids import ImageID, container_id_of
from proto.objects import FailureCause, PortConfig, TaskStatus
from proto.routing.routes import route_labels, with_closed_ports
from proto.services.dependencies import ENDS_ON_EXIT
from proto.states import (
    MEMORY_LIMIT_REACHED,
    NODE_OUT_OF_MEMORY,
    NOT_MONITORED,
    Actor,
    TaskState,
    check_transition,
)
from proto.system.backoff import compute_pause
from proto.text import QUOTED_CHARACTERS_MAX, printable
from worker.api import Assignment
from worker.images.api import ImageConfig
from worker.options.health import Health, HealthMonitor, HealthResult, with_result
from worker.runtime.api import ContainerState, ExitStatus
from worker.task.container import is_checked_early, is_from_compose, node_network_of, prepared_of
from worker.task.events import (
    Assigned,
    CancelPrepare,
    Detach,
    Detached,
    Exited,
    FilesSwapped,
    Forget,
    Found,
    HealthcheckDone,
    Kill,
    MachineInstruction,
    Observation,
    PortsChecked,
    Prepare,
    PrepareCancelled,
    Prepared,
    PrepareDone,
    PrepareFailed,
    Publish,
    Published,
    PublishFailed,
    Remove,
    Removed,
    RemoveFailed,
    Report,
    RunHealthcheck,
    Start,
    Started,
    StartFailed,
    SwapFiles,
    Tick,
    Unassigned,
    Wait,
    WaitFailed,
    Waiting,
    Withdraw,
    Withdrawn,
)
from worker.task.files import file_ids_of
from worker.task.localimage import pull_error_in, with_pull_error
from worker.task.phases import (
    PHASES_AFTER,
    PHASES_HOLDING_PORTS,
    PHASES_WITH_MAKING,
    PHASES_WITH_PROCESS,
    Phase,
)
from worker.task.ports import ports_of
from worker.task.swap import ContentSwap, with_contents

KILL_REPEAT_SECONDS = 5.0
REMOVE_RETRY_SECONDS_MIN = 1.0
REMOVE_RETRY_SECONDS_MAX = 30.0
STORY_LENGTH_MAX = 32

VANISHED = f"task: container disappeared {NOT_MONITORED}"
UNSEEN = f"task: container exited {NOT_MONITORED}"
NETWORK_LOST = f"task: container lost its network {NOT_MONITORED}"
UNHEALTHY = "task: unhealthy container"
SPARED = "its health check fails; it runs on while it answers requests, until another stays healthy"
SPARING_SECONDS = 2.0
"""How long a routed task has for the leader's verdict if its first failed check would end it."""


# The message for each state, as in SwarmKit; users see them in `docker service ps`.
_MESSAGES = {
    TaskState.ACCEPTED: "accepted",
    TaskState.PREPARING: "preparing",
    TaskState.READY: "prepared",
    TaskState.STARTING: "starting",
    TaskState.RUNNING: "started",
    TaskState.COMPLETE: "finished",
    TaskState.SHUTDOWN: "shutdown",
}

Instructions = list[MachineInstruction]

_INTERRUPTED = "task: exited after a signal, or while its node was not watching"


class Listening(NamedTuple):
    """A task's process, and the routed ports on which it did not listen at the last check."""

    pid: int
    closed_ports: tuple[int, ...]


class TaskMachine:
    """One task on this node.

    Only `handle` changes the attributes. The instructions have to be carried out in their order:
    the status that announces an operation is stored before the operation begins.

    Attributes:
        assignment: the task's newest assignment.
        status: the last reported status.
        prepared: facts about the container, once it is created.
        ports: the task's published ports; those of mode host never change.
        host_ports: the ports of mode host with their numbers on this node; `TaskTable` sets them.
        is_assigned: whether the task is still assigned to this node.
        awaited: what the creation of its container waits for, as a message; "" if it does not.
    """

    def __init__(self, assignment: Assignment, *, status: TaskStatus | None = None) -> None:
        """Create the machine with the newer one of `status` and the status in the assignment.

        `status` is the one that the node has stored, if any.
        """
        self.assignment = assignment
        known = assignment.task.status
        self.status = known if status is None or status.state < known.state else status
        assert self.status.state >= TaskState.ASSIGNED
        self.phase = Phase.NEW
        self.prepared: Prepared | None = None
        self.host_ports: tuple[PortConfig, ...] = self.status.host_ports
        self.is_assigned = True
        self.awaited = ""
        self.task_id = assignment.task.id
        self.ports = ports_of(assignment)
        # A port that the service has just lost may still lead to the container.
        self._has_had_ports = self.has_ports
        self._desired = assignment.task.desired_state
        self.may_be_signalled = False  # By anybody but this machine.
        self._failure = ""  # The reason why this node stops the task by itself.
        self._failure_cause: FailureCause | None = None
        self._pid = self.status.pid
        self._pull_error = pull_error_in(self.status.message)
        self._closed_ports = tuple(sorted(self.status.closed_ports))
        self._has_remains = False
        self._health: HealthMonitor | None = None
        self.health_results: tuple[HealthResult, ...] = ()
        self._timer: float | None = None
        self._remove_attempts = 0
        self._swap = ContentSwap()
        self._story: deque[str] = deque(maxlen=STORY_LENGTH_MAX)

    # --- properties ---

    @property
    def is_published(self) -> bool:
        """Tell whether the task's published ports have to be open."""
        return self.phase in {Phase.PUBLISHING, Phase.RUNNING} and self.has_ports

    @property
    def has_ports(self) -> bool:
        """Tell whether the task has published ports."""
        return bool(self.ports)

    @property
    def has_process(self) -> bool:
        """Tell whether the container's process is running, as far as this node knows."""
        return self.phase in PHASES_WITH_PROCESS

    @property
    def pid(self) -> int:
        """The PID of the container's process; the status has it only once the task is healthy."""
        return self._pid

    @property
    def listening(self) -> Listening | None:
        """Return what is known of the routed ports; None unless the task is to serve them."""
        is_open = self.phase in {Phase.PROBING, Phase.PUBLISHING, Phase.RUNNING}
        return Listening(self._pid, self._closed_ports) if is_open else None

    @property
    def is_holding_ports(self) -> bool:
        """Tell whether the task occupies its host ports: from its start until they are closed."""
        return self.phase in PHASES_HOLDING_PORTS

    @property
    def health(self) -> Health | None:
        """Return the container's health; None without a health check or before the start."""
        return None if self._health is None else self._health.health

    @property
    def failing_streak(self) -> int:
        """Return how many health checks have failed in a row."""
        return 0 if self._health is None else self._health.failing_streak

    def next_timer(self) -> float | None:
        """Return the time of the next `Tick`, or None."""
        times = [t for t in (self._timer, self._next_check()) if t is not None]
        return min(times, default=None)

    def check(self) -> None:
        """Assert the invariants that hold between two events."""
        assert (self.phase in PHASES_WITH_PROCESS) <= (self.prepared is not None)
        assert (self.phase is Phase.RUNNING) <= (self.status.state is TaskState.RUNNING)
        assert (self.phase is Phase.ENDED) <= (self.status.state.is_terminal)
        is_timed = self.phase in {Phase.DRAINING, Phase.STOPPING}
        assert is_timed == (self._timer is not None) or self.phase is Phase.REMOVING

    def stamp(self, wall: float) -> TaskStatus:
        """Return the last reported status; set its time to `wall` if it has none yet.

        The machine only knows monotonic time, so the runner of a `Report` calls this.
        """
        if not self.status.timestamp:
            is_running = self.status.state is TaskState.RUNNING
            self.status = msgspec.structs.replace(
                self.status,
                timestamp=wall,
                running_at=wall if is_running else self.status.running_at,
            )
        return self.status

    # --- events ---

    def handle(self, event: Observation, now: float) -> Instructions:
        """Process one event; return the instructions, in order.

        Raises:
            InvariantViolationError: the event is not possible in this phase, which is a bug. The
                message has the task's last events.
        """
        assert event.task_id == self.task_id
        self._story.append(f"{now:.3f} {self.phase.value}: {type(event).__name__}")
        out = self._observe(event, now)
        out += self._pursue(now)
        self.check()
        return out

    def _observe(self, event: Observation, now: float) -> Instructions:  # noqa: C901, PLR0911, PLR0912 -- a table
        match event:
            case Found():
                return self._found(event, now)
            case Assigned():
                self.assignment = event.assignment
                self.ports = ports_of(event.assignment)
                self._has_had_ports |= self.has_ports
                self._desired = max(self._desired, event.assignment.task.desired_state)
                if self.phase is Phase.DRAINING and self._timer is not None:
                    self._timer = min(self._timer, now + event.assignment.task.drain_seconds)
                return []
            case Unassigned():
                self.is_assigned = False
                return self._ended_to_removing()
            case PrepareDone() | PrepareFailed() | PrepareCancelled():
                return self._preparation_ended(event)
            case Started() | StartFailed():
                return self._start_ended(event, now)
            case Exited(exit=exit_status):
                return self._exited(exit_status)
            case WaitFailed(error=error):
                return self._lost(error)
            case HealthcheckDone():
                return self._health_checked(event, now)
            case Published():
                return self._running() if self.phase is Phase.PUBLISHING else []
            case PublishFailed(error=error):
                if self.phase is Phase.PUBLISHING:
                    self._failure = f"task: cannot publish its ports: {error}"
                return []
            case Withdrawn():
                return self._withdrawn(now)
            case Detached():
                self._require(Phase.DETACHING)
                return self._enter(Phase.ENDED) + self._ended_to_removing()
            case Removed() | RemoveFailed():
                return self._removal_ended(event, now)
            case Waiting(sentence=sentence):
                return self._waiting(sentence)
            case FilesSwapped():
                return self._files_swapped(event)
            case PortsChecked():
                return self._record_closed_ports(event.closed_ports)
            case Tick():
                return self._tick(now)
            case _:
                assert_never(event)

    def _found(self, event: Found, now: float) -> Instructions:
        """Begin with a new task, or continue where an earlier daemon has stopped."""
        self._require(Phase.NEW)
        container, self.prepared = event.container, event.prepared
        if container is not None and self.prepared is None:
            # The container lacks our label, so its stop signal and health check are not known.
            self.prepared = prepared_of(
                self.assignment.spec.task.container, ImageConfig(), image_id=ImageID("")
            )
        if self.status.state.is_terminal:
            return self._found_ended(container, now)
        if container is None or container.state == "broken":
            return self._found_nothing(container)
        match container.state:
            case "created":
                # The container has lost its network, so it has to be created again.
                is_whole = self.status.state >= TaskState.READY and self._has_network()
                return self._enter(Phase.PREPARED) if is_whole else self._again()
            case "exited":
                assert container.exit is not None
                if container.exit.is_lost and self.status.state < TaskState.STARTING:
                    return self._again()  # The container was created, but never started.
                self.may_be_signalled = True  # As by a host that went down without this daemon.
                return self._end_of_process(container.exit, Phase.DETACHING)
            case "running":
                return self._found_running(container, now)
            case _:
                assert_never(container.state)

    def _found_ended(self, container: ContainerState | None, now: float) -> Instructions:
        if container is None or container.state != "running":
            return [*self._enter(Phase.DETACHING), Detach(self.task_id)]
        return [*self._enter(Phase.STOPPING), Wait(self.task_id), *self._kill("SIGKILL", now)]

    def _found_nothing(self, container: ContainerState | None) -> Instructions:
        if self.status.state >= TaskState.STARTING:
            return self._fail(VANISHED, FailureCause.UNMONITORED) + self._remove()
        return self._enter(Phase.IDLE) if container is None else self._again()

    def _again(self) -> Instructions:
        """Create a broken or incomplete container again."""
        self.prepared = None
        self._has_remains = True
        return self._enter(Phase.IDLE)

    def _found_running(self, container: ContainerState, now: float) -> Instructions:
        self._pid = container.pid
        if self.status.files is None and file_ids_of(self.assignment):
            # The container is from an earlier assignment, whose status is lost.
            self.status = msgspec.structs.replace(self.status, files=())
        if not self._has_network():
            self._failure, self._failure_cause = NETWORK_LOST, FailureCause.UNMONITORED
        out: Instructions = [Wait(self.task_id)]
        if self.status.state is TaskState.RUNNING:
            self._health = self._monitor(now)
            return [*self._enter(Phase.RUNNING), *out]
        return [*self._report(TaskState.STARTING), *out, *self._open(now)]

    def _preparation_ended(
        self, event: PrepareDone | PrepareFailed | PrepareCancelled
    ) -> Instructions:
        if self.phase is Phase.CANCELLING:
            return self._end(TaskState.SHUTDOWN) + self._remove()
        self._require(Phase.PREPARING)
        match event:
            case PrepareDone(prepared=prepared):
                self.prepared, self._pull_error = prepared, event.pull_error
                return self._enter(Phase.PREPARED) + self._report(TaskState.READY)
            case PrepareFailed(error=error):
                # After a restart of the daemon, the container may be created again although the
                # task was past READY already.
                is_late = self.status.state >= TaskState.STARTING
                end = TaskState.FAILED if is_late else TaskState.REJECTED
                return self._end(end, err=error, image_volumes=event.image_volumes) + self._remove()
            case PrepareCancelled():
                raise self._impossible("nobody asked to cancel")
            case _:
                assert_never(event)

    def _start_ended(self, event: Started | StartFailed, now: float) -> Instructions:
        self._require(Phase.STARTING)
        match event:
            case Started(pid=pid):
                self._closed_ports = event.closed_ports
                self._pid = pid
                return [Wait(self.task_id), *self._open(now)]
            case StartFailed(error=error):
                is_stopping = self._is_stop_wanted() and not self._failure
                end = TaskState.SHUTDOWN if is_stopping else TaskState.FAILED
                return self._end(end, err="" if is_stopping else error) + self._remove()
            case _:
                assert_never(event)

    def _open(self, now: float) -> Instructions:
        """Continue after the process has started: wait until it is healthy, then open the ports."""
        if self._health is None:
            self._health = self._monitor(now)
            if self._health is not None:
                # Services that wait until this one has started do not wait until it is healthy.
                self.status = msgspec.structs.replace(self.status, pid=self._pid)
                report = [Report(self.task_id, self.status)] if self.is_assigned else []
                return [*self._enter(Phase.PROBING), *report]
        if self._is_stop_wanted():
            # The ports are not open yet; `_pursue` stops the task from this phase.
            return self._enter(Phase.PROBING) if self.phase is not Phase.PROBING else []
        if self.has_ports:
            return [*self._enter(Phase.PUBLISHING), Publish(self.task_id)]
        return self._running()

    def _running(self) -> Instructions:
        return self._enter(Phase.RUNNING) + self._report(
            TaskState.RUNNING, host_ports=self.host_ports
        )

    def _exited(self, exit_status: ExitStatus | None) -> Instructions:
        if self.phase not in PHASES_WITH_PROCESS:
            raise self._impossible("no process runs")
        is_open = self.phase in {Phase.PROBING, Phase.PUBLISHING, Phase.RUNNING}
        if is_open and self._has_had_ports:
            out: Instructions = [Withdraw(self.task_id)]
            return self._end_of_process(exit_status, Phase.RELEASING) + out
        is_withdrawing = self.phase is Phase.WITHDRAWING
        phase = Phase.RELEASING if is_withdrawing else Phase.DETACHING
        return self._end_of_process(exit_status, phase)

    def _end_of_process(self, exit_status: ExitStatus | None, phase: Phase) -> Instructions:
        if self._failure or exit_status is None:
            out = self._fail(self._failure, self._failure_cause, exit_status)
        elif self._is_stop_wanted():
            out = self._end(TaskState.SHUTDOWN, exit_status=exit_status)
        elif exit_status.is_lost:
            out = self._fail(UNSEEN, FailureCause.UNMONITORED, exit_status)
        elif exit_status.exit_code == 0 and self._is_interrupted():
            out = self._fail(_INTERRUPTED, FailureCause.UNMONITORED, exit_status)
        elif exit_status.exit_code == 0:
            out = self._end(TaskState.COMPLETE, exit_status=exit_status)
        else:
            out = self._fail(*_explain_exit(exit_status), exit_status)
        out += self._enter(phase)
        if phase is Phase.DETACHING:
            out.append(Detach(self.task_id))
        return out

    def _is_interrupted(self) -> bool:
        """Tell whether a service must go on that would end for good with a successful exit."""
        return self.may_be_signalled and ENDS_ON_EXIT in self.assignment.spec.labels

    def _lost(self, error: str) -> Instructions:
        """Stop a process that cannot be watched any more; the task fails with the reason."""
        self._failure = self._failure or f"task: cannot monitor its container: {error}"
        out: Instructions = [Kill(self.task_id, "SIGKILL")]
        return out + self._exited(None)

    def _health_checked(self, event: HealthcheckDone, now: float) -> Instructions:
        if self.phase not in {Phase.PROBING, Phase.PUBLISHING, Phase.RUNNING}:
            return []  # The container was stopped while the check was running.
        assert self._health is not None
        if not event.is_made:
            self._health.skipped(now)
            return []
        result = HealthResult(
            started_at=event.started_at,
            ended_at=event.ended_at,
            exit_code=event.exit_code,
            output=event.output,
        )
        self.health_results = with_result(self.health_results, result)
        self._health.finished(is_success=event.exit_code == 0, now=now)
        is_unhealthy = self._health.health is Health.UNHEALTHY
        if self.phase is Phase.RUNNING and route_labels(self.assignment.spec.labels):
            is_spared, is_first = self.assignment.task.is_spared, not self.status.is_failing_checks
            if is_unhealthy and is_first and not is_spared:
                self._health.next_check_at = now + SPARING_SECONDS  # The leader has yet to hear.
            if not is_unhealthy or is_spared or is_first:
                return self._report_checks(is_kept=is_unhealthy and is_spared)
        if is_unhealthy:
            self._failure = UNHEALTHY
            if said := printable(event.output.strip()[-QUOTED_CHARACTERS_MAX:]):
                self._failure += f": {said}"
        elif self._health.health is Health.HEALTHY and self.phase is Phase.PROBING:
            return self._open(now)
        return []

    def _report_checks(self, *, is_kept: bool) -> Instructions:
        """Tell the leader when the checks of a routed task begin or cease to fail."""
        is_failing = self.failing_streak > 0
        has_changed = is_failing != self.status.is_failing_checks
        err = (
            SPARED
            if is_kept
            else ""
            if has_changed and not self.status.is_outdated
            else self.status.err
        )
        status = msgspec.structs.replace(self.status, is_failing_checks=is_failing, err=err)
        if status == self.status:
            return []
        self.status = status
        return [Report(self.task_id, status)]

    def _withdrawn(self, now: float) -> Instructions:
        if self.phase is Phase.RELEASING:
            return [*self._enter(Phase.DETACHING), Detach(self.task_id)]
        self._require(Phase.WITHDRAWING)
        return self._drain(now)

    def _waiting(self, sentence: str) -> Instructions:
        """Report what a task that is being created is waiting for; its state stays the same."""
        self.awaited = sentence
        if self.phase not in PHASES_WITH_MAKING or not self.is_assigned:
            return []
        words = _MESSAGES.get(self.status.state, "")
        message = f"{words}: {sentence}" if sentence else words
        if message == self.status.message:
            return []
        # The error is what `docker service ps` shows.
        self.status = msgspec.structs.replace(self.status, message=message, err=sentence)
        return [Report(self.task_id, self.status)]

    def _files_swapped(self, event: FilesSwapped) -> Instructions:
        status = self._swap.ended(event, self.status, self._message(TaskState.RUNNING))
        if status is None or self.status.state is not TaskState.RUNNING or not self.is_assigned:
            return []
        self.status = msgspec.structs.replace(status, closed_ports=self._closed_ports)
        return [Report(self.task_id, self.status)]

    def _record_closed_ports(self, ports: tuple[int, ...]) -> Instructions:
        # A swap of files has its own message, and ends with the present one.
        is_shown = self.status.message == self._message(TaskState.RUNNING)
        self._closed_ports = ports
        if self.phase is not Phase.RUNNING or not is_shown:
            return []
        message = self._message(TaskState.RUNNING)
        self.status = msgspec.structs.replace(self.status, message=message, closed_ports=ports)
        return [Report(self.task_id, self.status)]

    def _removal_ended(self, event: Removed | RemoveFailed, now: float) -> Instructions:
        self._require(Phase.REMOVING)
        match event:
            case Removed():
                self._remove_attempts = 0
                self.prepared = None
                if self.is_assigned:
                    return self._enter(Phase.ENDED)
                return [*self._enter(Phase.GONE), Forget(self.task_id)]
            case RemoveFailed():
                self._timer = now + compute_pause(
                    self._remove_attempts, REMOVE_RETRY_SECONDS_MIN, REMOVE_RETRY_SECONDS_MAX
                )
                self._remove_attempts += 1
                return []
            case _:
                assert_never(event)

    def _tick(self, now: float) -> Instructions:
        out: Instructions = []
        is_due = self._timer is not None and now >= self._timer
        if is_due and self.phase is not Phase.DRAINING:  # `_pursue` ends that one.
            if self.phase is Phase.STOPPING:
                out += self._kill("SIGKILL", now)
            else:
                self._require(Phase.REMOVING)
                self._timer = None
                out.append(Remove(self.task_id))
        check_at = self._next_check()
        if check_at is not None and now >= check_at:
            assert self._health is not None
            self._health.begin(now)
            argv, timeout = self._health.argv, self._health.timeout_seconds
            out.append(RunHealthcheck(self.task_id, argv, timeout))
        return out

    # --- requests to run or to stop ---

    def _is_stop_wanted(self) -> bool:
        return not self.is_assigned or self._desired >= TaskState.SHUTDOWN or bool(self._failure)

    def _pursue(self, now: float) -> Instructions:  # noqa: PLR0911 -- a table
        """Start or stop the task as wanted, unless a running operation has to end first."""
        is_stop = self._is_stop_wanted()
        match self.phase:
            case Phase.IDLE if is_stop:
                return self._end(TaskState.SHUTDOWN) + self._remove()
            case Phase.IDLE:
                self.status = with_contents(self.status, self.assignment)
                reports = self._report(TaskState.ACCEPTED) + self._report(TaskState.PREPARING)
                phase = self._enter(Phase.PREPARING)
                prepare = Prepare(self.task_id, self.assignment, self._has_remains)
                return [*reports, *phase, prepare]
            case Phase.PREPARING if is_stop:
                return [*self._enter(Phase.CANCELLING), CancelPrepare(self.task_id)]
            case Phase.PREPARED if is_stop:
                return self._end(TaskState.SHUTDOWN) + self._remove()
            case Phase.PREPARED if self._desired >= TaskState.RUNNING:
                report = self._report(TaskState.STARTING)
                return [*report, *self._enter(Phase.STARTING), Start(self.task_id)]
            case Phase.PROBING | Phase.PUBLISHING | Phase.RUNNING if (
                is_stop and self._has_had_ports
            ):
                # This also applies to PROBING: an earlier daemon may have opened the ports just
                # before it ended.
                return [*self._enter(Phase.WITHDRAWING), Withdraw(self.task_id)]
            case Phase.PROBING | Phase.RUNNING if is_stop:
                return self._drain(now)
            case Phase.RUNNING:
                return self._swap_files()
            case Phase.DRAINING if not self.is_assigned or now >= (self._timer or now):
                return self._stop(now)
            case _:
                return []

    def _swap_files(self) -> Instructions:
        """Swap the container's secrets and configs, if the managers name other contents now."""
        status = self._swap.begun(self.status, self.assignment)
        if status is None:
            return []
        self.status = status
        return [Report(self.task_id, status), SwapFiles(self.task_id, self.assignment)]

    def _drain(self, now: float) -> Instructions:
        """Let a task that served clients run on for their connections, if its service wants so."""
        seconds = self.assignment.task.drain_seconds
        is_needed = self.status.state is TaskState.RUNNING and self.is_assigned
        if seconds <= 0 or not is_needed or self._failure:
            return self._stop(now)
        self._enter(Phase.DRAINING)
        self._timer = now + seconds
        return []

    def _stop(self, now: float) -> Instructions:
        assert self.prepared is not None
        phase = self._enter(Phase.STOPPING)
        self._timer = now + self.prepared.grace_seconds
        return [*phase, Kill(self.task_id, self.prepared.stop_signal)]

    def _kill(self, signal: str, now: float) -> Instructions:
        self._timer = now + KILL_REPEAT_SECONDS
        return [Kill(self.task_id, signal)]

    # --- small steps ---

    def _enter(self, phase: Phase) -> Instructions:
        """Change the phase; return an empty list, so that callers can add it to instructions."""
        if phase not in PHASES_AFTER[self.phase]:
            raise self._impossible(f"may not enter {phase.value}")
        self.phase = phase
        self._timer = None
        return []

    def _report(
        self,
        state: TaskState,
        *,
        err: str = "",
        exit_status: ExitStatus | None = None,
        host_ports: tuple[PortConfig, ...] = (),
        failure: FailureCause | None = None,
        image_volumes: tuple[str, ...] | None = None,
    ) -> Instructions:
        """Move the task to `state` and report it; do nothing if it is in that state already."""
        if state <= self.status.state:
            return []
        check_transition(Actor.AGENT, self.status.state, state, self.task_id)
        started = state >= TaskState.RUNNING and self.prepared is not None
        self.status = TaskStatus(
            state=state,
            timestamp=0.0 if exit_status is None else exit_status.finished_at,
            message=self._message(state),
            err=err,
            container_id=container_id_of(self.task_id) if self.prepared is not None else "",
            pid=self._pid if started else 0,
            exit_code=None if exit_status is None else exit_status.exit_code,
            host_ports=host_ports,
            running_at=self.status.running_at,
            files=self.status.files,
            failure=failure,
            closed_ports=self._closed_ports if state in _MESSAGES else self.status.closed_ports,
            image_volumes=image_volumes,
        )
        return [Report(self.task_id, self.status)] if self.is_assigned else []

    def _message(self, state: TaskState) -> str:
        if state not in _MESSAGES:
            return self.status.message
        message = with_closed_ports(_MESSAGES[state], self._closed_ports)
        return with_pull_error(message, self._pull_error)

    def _end(
        self,
        state: TaskState,
        *,
        err: str = "",
        exit_status: ExitStatus | None = None,
        image_volumes: tuple[str, ...] | None = None,
    ) -> Instructions:
        if self.status.state.is_terminal:
            return []
        return self._report(state, err=err, exit_status=exit_status, image_volumes=image_volumes)

    def _fail(
        self, err: str, cause: FailureCause | None, exit_status: ExitStatus | None = None
    ) -> Instructions:
        if self.status.state.is_terminal:
            return []
        return self._report(TaskState.FAILED, err=err, exit_status=exit_status, failure=cause)

    def _remove(self) -> Instructions:
        return [*self._enter(Phase.REMOVING), Remove(self.task_id)]

    def _ended_to_removing(self) -> Instructions:
        """Remove an ended container whose assignment has ended."""
        if self.phase is Phase.ENDED and not self.is_assigned:
            return self._remove()
        return []

    def _has_network(self) -> bool:
        """Tell whether an adopted container has its address; on host or none it needs none."""
        has_address = self.prepared is not None and bool(self.prepared.address)
        return has_address or bool(node_network_of(self.assignment.task))

    def _monitor(self, now: float) -> HealthMonitor | None:
        assert self.prepared is not None
        config = self.prepared.healthcheck
        # An adopted task that is running has passed its check before.
        is_new, spec = self.status.state < TaskState.RUNNING, self.assignment.spec
        is_early, is_patient = is_new and is_checked_early(spec), is_new and is_from_compose(spec)
        if config is None:
            return None
        return HealthMonitor(config, now, checks_early=is_early, is_patient=is_patient)

    def _next_check(self) -> float | None:
        if self._health is None or self.phase not in {
            Phase.PROBING,
            Phase.PUBLISHING,
            Phase.RUNNING,
        }:
            return None
        return self._health.next_check_at

    def _require(self, phase: Phase) -> None:
        if self.phase is not phase:
            raise self._impossible(f"expected only while {phase.value}")

    def _impossible(self, reason: str) -> InvariantViolationError:
        story = "; ".join(self._story)
        return InvariantViolationError(f"task {self.task_id}: {reason}; its last events: {story}")


def _explain_exit(status: ExitStatus) -> tuple[str, FailureCause | None]:
    """Return the error and the cause of a process that has exited with another code than 0."""
    words, cause = status.cause, None
    if status.oom_killed and status.is_node_oom:
        words, cause = NODE_OUT_OF_MEMORY, FailureCause.NODE_MEMORY
    elif status.oom_killed:
        words, cause = MEMORY_LIMIT_REACHED, FailureCause.MEMORY_LIMIT
    return f"task: non-zero exit ({status.exit_code}){words and f': {words}'}", cause
