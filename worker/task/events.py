"""The events and instructions that the task machines exchange with the runner.

An event is a fact that was observed. An instruction asks the runner for one action. An action that
takes time always ends with exactly one of the events that its docstring names, even if it fails, is
cancelled, or has a bug. Both are frozen values, so tests can write a scenario as a list.
"""

from __future__ import annotations

import msgspec

from overlay.api import PublishedPort
from proto.ids import ContainerID, TaskID
from proto.objects import TaskStatus
from worker.api import Assignment, AssignmentMessage
from worker.runtime.api import ContainerState, ExitStatus
from worker.task.container import Prepared

__all__ = [
    "Assigned",
    "CancelPrepare",
    "Detach",
    "Detached",
    "Event",
    "Exited",
    "FilesSwapped",
    "Forget",
    "Found",
    "HealthcheckDone",
    "Instruction",
    "Kill",
    "MachineInstruction",
    "Observation",
    "PortsApplied",
    "PortsChecked",
    "PortsFailed",
    "Prepare",
    "PrepareCancelled",
    "PrepareDone",
    "PrepareFailed",
    "Prepared",
    "Publish",
    "PublishFailed",
    "PublishPorts",
    "Published",
    "Remove",
    "RemoveFailed",
    "RemoveStray",
    "Removed",
    "Report",
    "ReportBug",
    "RunHealthcheck",
    "Start",
    "StartFailed",
    "Started",
    "StrayKept",
    "SwapFiles",
    "TaskEvent",
    "TaskInstruction",
    "Tick",
    "Unassigned",
    "Wait",
    "WaitFailed",
    "Waiting",
    "Withdraw",
    "Withdrawn",
]

# --- events ---------------------------------------------------------------------------------


class TaskEvent(msgspec.Struct, frozen=True):
    """Base of the events of one task."""

    task_id: TaskID


class Found(TaskEvent, frozen=True):
    """The first event of a task on this node, be it new or known from before the daemon's start.

    `container` and `prepared` describe the container that an earlier daemon has left, if any.
    """

    container: ContainerState | None = None
    prepared: Prepared | None = None


class Assigned(TaskEvent, frozen=True):
    """The manager has changed the task's assignment."""

    assignment: Assignment


class Unassigned(TaskEvent, frozen=True):
    """The manager has removed the assignment, so everything of the task has to be removed."""


class PrepareDone(TaskEvent, frozen=True):
    """The container is created and can be started.

    Attributes:
        pull_error: why the node's own image was used in place of the registry's; "" if it was not.
    """

    prepared: Prepared
    pull_error: str = ""


class PrepareFailed(TaskEvent, frozen=True):
    """The container could not be created; parts of it may exist."""

    error: str
    image_volumes: tuple[str, ...] | None = None


class PrepareCancelled(TaskEvent, frozen=True):
    """The preparation was cancelled on request; parts of the container may exist."""


class Started(TaskEvent, frozen=True):
    """The container's process is running; `closed_ports` are routed ones that it has not opened."""

    pid: int
    closed_ports: tuple[int, ...] = ()


class StartFailed(TaskEvent, frozen=True):
    """The container's process could not be started."""

    error: str


class Exited(TaskEvent, frozen=True):
    """The container's process has ended."""

    exit: ExitStatus


class WaitFailed(TaskEvent, frozen=True):
    """The process cannot be watched any more, so it is not known whether it is running."""

    error: str


class HealthcheckDone(TaskEvent, frozen=True):
    """A health check has ended; `exit_code` 0 means healthy.

    If the node could not run the check, `is_made` is false, and the result says nothing about the
    container. The times are seconds since the epoch.
    """

    exit_code: int
    output: str = ""
    is_made: bool = True
    started_at: float = 0.0
    ended_at: float = 0.0


class Published(TaskEvent, frozen=True):
    """The task's published ports are open."""


class PublishFailed(TaskEvent, frozen=True):
    """The task's published ports could not be opened."""

    error: str


class Withdrawn(TaskEvent, frozen=True):
    """No published port leads to the task any more."""


class Detached(TaskEvent, frozen=True):
    """The address of the ended container was released, or will be when the container is removed."""


class Removed(TaskEvent, frozen=True):
    """The container, its network and its anonymous volumes are removed."""


class RemoveFailed(TaskEvent, frozen=True):
    """The container could not be removed completely."""

    error: str


class Waiting(TaskEvent, frozen=True):
    """The task's present operation is waiting for something outside of the daemon.

    `sentence` says for what and since when; "" means that it is not waiting any more.
    """

    sentence: str


class PortsChecked(TaskEvent, frozen=True):
    """These are now the routed ports on which the container does not listen."""

    closed_ports: tuple[int, ...]


class FilesSwapped(TaskEvent, frozen=True):
    """The container has these contents as its secrets and configs, unless there is an `error`.

    With `is_invalid` the contents themselves are wrong: nothing was changed, and another container
    would not get them either.
    """

    files: tuple[str, ...]
    error: str = ""
    is_invalid: bool = False


class Tick(TaskEvent, frozen=True):
    """The time that `next_timer` returned has come."""


class PortsApplied(msgspec.Struct, frozen=True):
    """The last `PublishPorts` was applied."""


class PortsFailed(msgspec.Struct, frozen=True):
    """The last `PublishPorts` could not be applied, after several attempts."""

    error: str


class StrayKept(msgspec.Struct, frozen=True):
    """A container without a task could not be removed."""

    container_id: ContainerID
    error: str


Observation = (
    Found
    | Assigned
    | Unassigned
    | PrepareDone
    | PrepareFailed
    | PrepareCancelled
    | Started
    | StartFailed
    | Exited
    | WaitFailed
    | HealthcheckDone
    | Published
    | PublishFailed
    | Withdrawn
    | Detached
    | Removed
    | RemoveFailed
    | Waiting
    | FilesSwapped
    | PortsChecked
    | Tick
)
Event = Observation | PortsApplied | PortsFailed | StrayKept | AssignmentMessage


# --- instructions ---------------------------------------------------------------------------


class TaskInstruction(msgspec.Struct, frozen=True):
    """Base of the instructions for one task."""

    task_id: TaskID


class Report(TaskInstruction, frozen=True):
    """Store a status, then report it; `timestamp` 0 means now. No event follows."""

    status: TaskStatus


class Prepare(TaskInstruction, frozen=True):
    """Create the container. Ends with `PrepareDone`, `PrepareFailed` or `PrepareCancelled`.

    With `is_anew`, first remove what an earlier daemon has left of the container.
    """

    assignment: Assignment
    is_anew: bool = False


class CancelPrepare(TaskInstruction, frozen=True):
    """Cancel the running `Prepare`, if it is waiting. Its own event still follows."""


class Start(TaskInstruction, frozen=True):
    """Start the container's process. Ends with `Started` or `StartFailed`."""


class Wait(TaskInstruction, frozen=True):
    """Wait until the process ends. Ends with `Exited` or `WaitFailed`."""


class Kill(TaskInstruction, frozen=True):
    """Send a signal to the process.

    No event of its own follows: the process ends (`Exited`), or a timer leads to another signal.
    """

    signal: str


class RunHealthcheck(TaskInstruction, frozen=True):
    """Run a health check in the container. Ends with `HealthcheckDone`, even if it cannot run."""

    argv: tuple[str, ...]
    timeout: float


class SwapFiles(TaskInstruction, frozen=True):
    """Give the running container the contents of its secrets and configs in `assignment`.

    Ends with `FilesSwapped`, unless another `SwapFiles` of the task follows and takes its place.
    """

    assignment: Assignment


class Publish(TaskInstruction, frozen=True):
    """Open the task's published ports. Ends with `Published` or `PublishFailed`."""


class Withdraw(TaskInstruction, frozen=True):
    """Send no more connections from published ports to the task. Ends with `Withdrawn`."""


class Detach(TaskInstruction, frozen=True):
    """Release the network of an ended container. Ends with `Detached`."""


class Remove(TaskInstruction, frozen=True):
    """Remove container, network and anonymous volumes. Ends with `Removed` or `RemoveFailed`."""


class Forget(TaskInstruction, frozen=True):
    """Delete the task's record, as nothing is left of the task."""


class RemoveStray(msgspec.Struct, frozen=True):
    """Remove a container without a task. If that fails, `StrayKept` follows."""

    container_id: ContainerID


class ReportBug(TaskInstruction, frozen=True):
    """Log that the task failed because of a bug in its machine. No event follows."""

    story: str


class PublishPorts(msgspec.Struct, frozen=True):
    """Replace all published ports of the node. Ends with `PortsApplied` or `PortsFailed`."""

    ports: tuple[PublishedPort, ...]


MachineInstruction = (
    Report
    | Prepare
    | CancelPrepare
    | Start
    | Wait
    | Kill
    | RunHealthcheck
    | SwapFiles
    | Publish
    | Withdraw
    | Detach
    | Remove
    | Forget
)
# The instructions that the runner gets. `TaskTable` has combined `Publish` and `Withdraw` of all
# tasks to `PublishPorts`.
Instruction = (
    Report
    | Prepare
    | CancelPrepare
    | Start
    | Wait
    | Kill
    | RunHealthcheck
    | SwapFiles
    | Detach
    | Remove
    | Forget
    | RemoveStray
    | ReportBug
    | PublishPorts
)
