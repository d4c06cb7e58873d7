"""Decides what `service create`, `update`, `scale` and `rollback` show while tasks start. Pure.

`Convergence.observe` takes the state that the manager reports, and returns the lines to show and
whether to go on watching. A service has converged when all its tasks run, or have exited with 0 and
are not restarted. The command then waits for the monitoring period, and for the end of an update,
which only the leader can judge. If the update pauses, the command ends with an error, unless a step
of the update was to end with a pause. A state that may be stale decides nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from proto.errors import SwarmError
from proto.services.choices import STOPPED
from proto.services.updates import UPDATE_IN_PROGRESS

SECOND = 1_000_000_000
MONITOR_SECONDS_DEFAULT = 5.0
STALE_SECONDS_MAX = 60.0
"""How long a command waits for a manager whose answers may be stale."""
BARS_MAX = 20
"""The most tasks for which each has a progress bar. With more, one line shows the total."""

ERROR_WIDTH = 75
STATES = (
    *("new", "allocated", "pending", "assigned", "accepted", "preparing", "ready", "starting"),
    *("running", "complete", "shutdown", "failed", "rejected"),
)
_NUMBERS = {state: number for number, state in enumerate(STATES, 1)}
_RUNNING = _NUMBERS["running"]
_COMPLETE = _NUMBERS["complete"]
_BAR_WIDTH = 50
_STATE_WIDTH = max(len(state) for state in STATES[:_COMPLETE])


class Line(NamedTuple):
    """One line of progress. On a terminal, a later line with the same name replaces it."""

    name: str
    text: str
    is_bar: bool = False
    width_max: int = 0
    """On a terminal a longer text is cut; 0 leaves it."""


class ServiceSnapshot(NamedTuple):
    """The state of a service at one moment, in the JSON of the Engine API.

    Attributes:
        service: the answer of `GET /services/{id}`.
        tasks: the tasks that were made from the service's present spec.
        active_nodes: the IDs of nodes that are not down.
        is_stale: whether the manager has said that these may be out of date.
    """

    service: Mapping[str, Any]
    tasks: Sequence[Mapping[str, Any]]
    active_nodes: frozenset[str]
    is_stale: bool = False


class ProgressStep(NamedTuple):
    """The lines to show, and whether the command can end."""

    lines: list[Line]
    is_done: bool = False


class UpdateStoppedError(SwarmError):
    """An update, a rollback or a job has stopped after failures; an operator must decide."""


class Convergence:
    """Follows one service until it has converged."""

    def __init__(self, reference: str) -> None:
        """Begin to follow a service. `reference` is the name or ID that the user typed."""
        self._reference = reference
        self._converged_at: float | None = None
        self._rolling_back = False
        self._final = ""
        self._note = UPDATE_IN_PROGRESS
        self._slots: dict[int, int] = {}
        self._is_settled = False
        self._started = False
        self._is_judged = False
        self._stale_since: float | None = None

    @property
    def is_converged(self) -> bool:
        """Return whether all tasks ran at the last look."""
        return self._converged_at is not None

    def observe(self, view: ServiceSnapshot, now: float) -> ProgressStep:
        """Decide what to show for the present state of the service.

        Args:
            view: the state that the manager reports.
            now: the time in seconds on a monotonic clock.

        Raises:
            UpdateStoppedError: the update or rollback paused, or the job has failed for good.
            SwarmError: the manager has not known the present state for too long.
        """
        if view.is_stale:
            return self._await_present_state(now)
        self._stale_since = None
        return self._follow(view, now)

    def describe(self, view: ServiceSnapshot) -> ProgressStep:
        """Return the lines of a service whose outcome others decide, and whether its tasks run."""
        if note := _explain_early_end(view):
            return ProgressStep([Line("", note)], is_done=True)
        update, lines = view.service.get("UpdateStatus") or {}, list[Line]()
        if not update.get("State", "").endswith("paused"):
            self._follow_update(update, lines)
        is_done = self._look(view, lines)
        is_job = is_done and view.service.get("JobStatus") is not None
        return ProgressStep([*lines, Line("", "job complete")] if is_job else lines, is_done)

    def _follow(self, view: ServiceSnapshot, now: float) -> ProgressStep:
        lines: list[Line] = []
        update = view.service.get("UpdateStatus") or {}
        if note := _explain_early_end(view):
            return ProgressStep([Line("", note)], is_done=True)
        if self._follow_update(update, lines):
            return ProgressStep(lines, is_done=True)
        monitor = self._monitor(view.service)
        # The leader may still hear that the new version has crashed, or fails its requests.
        self._is_judged = update.get("State") == "updating"
        is_open = self._is_judged or update.get("State") == "rollback_started"
        converged = self._look(view, lines)
        is_stable = self._converged_at is not None and now - self._converged_at >= monitor
        if converged and is_stable and not is_open:
            lines = [Line("verify", f"Service {self._reference} converged")]
            lines += [Line("rollback", self._final)] if self._final else []
            return ProgressStep(lines, is_done=True)
        if not converged:
            _refuse_failed_job(view)
            if self._converged_at is not None:
                lines.append(Line("verify", "Detected task failure"))
            self._converged_at = None
            return ProgressStep(lines)
        if view.service.get("JobStatus") is not None:
            return ProgressStep([*lines, Line("", "job complete")], is_done=True)
        if self._converged_at is None:
            self._converged_at = now
        left = monitor - (now - self._converged_at)
        if left >= 0:
            wait = f"Waiting {int(left) + 1} seconds to verify that tasks are stable..."
            lines.append(Line("verify", wait))
        return ProgressStep(lines)

    def _await_present_state(self, now: float) -> ProgressStep:
        if self._stale_since is None:
            self._stale_since = now
        if now - self._stale_since >= STALE_SECONDS_MAX:
            raise SwarmError(
                f"cannot tell whether service {self._reference} runs: this manager's state has "
                f"been stale for {STALE_SECONDS_MAX:g} s. The change stays in effect: see "
                f"`swarm service ps {self._reference}` on another manager, or `swarm doctor`"
            )
        if self._converged_at is not None:
            self._converged_at = now
        return ProgressStep([])

    def _follow_update(self, update: Mapping[str, Any], lines: list[Line]) -> bool:
        """Add lines about the update's state; return whether the command can end."""
        message = update.get("Message", "")
        if self._is_judged and update.get("State", "").startswith("rollback"):
            self._converged_at = None
        match update.get("State", ""):
            case "updating":
                self._rolling_back = False
                if message != self._note:
                    # The manager says why the update waits: it observes the first batch.
                    lines.append(Line("update", message))
                    self._note = message
            case "completed":
                return self._converged_at is None and self._started
            case "paused" | "rollback_paused":
                lines.append(_asked_pause(update))
                return True
            case "rollback_started":
                if not self._rolling_back and message:
                    lines.append(Line("rollback", message))
                self._rolling_back = True
            case "rollback_completed":
                if self._converged_at is None:
                    self._final = message
                self._rolling_back = True
            case _:
                pass
        return False

    def _monitor(self, service: Mapping[str, Any]) -> float:
        policy = "RollbackConfig" if self._rolling_back else "UpdateConfig"
        nanoseconds = (service["Spec"].get(policy) or {}).get("Monitor", 0)
        return nanoseconds / SECOND if nanoseconds else MONITOR_SECONDS_DEFAULT

    def _look(self, view: ServiceSnapshot, lines: list[Line]) -> bool:
        self._started = True
        modes = view.service["Spec"].get("Mode") or {}
        if modes.get("Replicated") is not None:
            wanted = modes["Replicated"].get("Replicas", 1)
            return self._by_slot(view, wanted, _RUNNING, lines)
        if modes.get("ReplicatedJob") is not None:
            wanted = modes["ReplicatedJob"].get("TotalCompletions", 1)
            return self._by_slot(view, wanted, _COMPLETE, lines)
        goal = _RUNNING if modes.get("Global") is not None else _COMPLETE
        return self._by_node(view, goal, lines)

    def _by_slot(self, view: ServiceSnapshot, wanted: int, goal: int, lines: list[Line]) -> bool:
        tasks = latest_by(view.tasks, "Slot", view.active_nodes, goal)
        for slot in tasks:
            self._slots.setdefault(slot, len(self._slots) + 1)
        done = sum(_counts(task, goal, view) for task in tasks.values())
        lines.append(self._overall(done, wanted, "job progress" if goal == _COMPLETE else ""))
        if wanted <= BARS_MAX and not self._is_settled:
            slots = {number: slot for slot, number in self._slots.items()}
            errors = _last_errors(view.tasks, "Slot")
            lines += [
                _task_line(f"{number}/{wanted}", tasks.get(slot), goal, errors.get(slot, ""))
                for number in range(1, wanted + 1)
                for slot in (slots.get(number),)
            ]
        elif done < wanted:
            lines += _newest_error(view.tasks)
        self._is_settled = done == wanted
        return done == wanted

    def _by_node(self, view: ServiceSnapshot, goal: int, lines: list[Line]) -> bool:
        tasks = latest_by(view.tasks, "NodeID", None, goal)
        if not tasks and STOPPED.label in (view.service["Spec"].get("Labels") or {}):
            lines.append(self._overall(0, 0, ""))
            return True
        if not tasks:
            # There is no task yet, or no node is eligible. The two cases look the same here.
            lines.append(Line("overall progress", "waiting for new tasks"))
            return False
        active = {node: task for node, task in tasks.items() if node in view.active_nodes}
        done = sum(_counts(task, goal, view) for task in active.values())
        lines.append(self._overall(done, len(tasks), ""))
        if len(tasks) <= BARS_MAX and not self._is_settled:
            errors = _last_errors(view.tasks, "NodeID")
            lines += [
                _task_line(node[:12], task, goal, errors.get(node, ""))
                for node, task in sorted(active.items())
            ]
        elif done < len(tasks):
            lines += _newest_error(view.tasks)
        self._is_settled = done == len(tasks)
        return done == len(tasks)

    def _overall(self, done: int, wanted: int, name: str) -> Line:
        prefix = "rolling back update: " if self._rolling_back else ""
        return Line(name or "overall progress", f"{prefix}{done} out of {wanted} tasks")


def _explain_early_end(view: ServiceSnapshot) -> str:
    """Return why a service has no more tasks to wait for; "" if it has."""
    update = view.service.get("UpdateStatus") or {}
    if any(map(_is_pending, view.tasks)) and update.get("Cause") == "left-pending":
        return str(update["Message"])
    if view.service.get("RunSkipped"):
        return "the service does not run again before the next deployment that needs it"
    due = _next_run(view.service)
    return "" if due is None else f"the job runs next at {due}"


def _is_pending(task: Mapping[str, Any]) -> bool:
    return task["Status"].get("State") in {"new", "pending"} and task["DesiredState"] == "running"


def _asked_pause(update: Mapping[str, Any]) -> Line:
    """Return the line about a pause that the user has asked for.

    Raises:
        UpdateStoppedError: the update has paused for another reason.
    """
    state, message = update["State"], update.get("Message", "")
    if update.get("Cause") == "step-pause":
        return Line("update", message)
    verb = "rollback" if state == "rollback_paused" else "update"
    raise UpdateStoppedError(f"service {verb} paused: {message}")


def _refuse_failed_job(view: ServiceSnapshot) -> None:
    """End the wait for a job whose tasks have all ended, if its policy allows no other attempt.

    Raises:
        UpdateStoppedError: the message has the newest error.
    """
    is_over = all(
        task.get("DesiredState") == "shutdown" or task["Status"].get("State") == "complete"
        for task in view.tasks
    )
    if view.service.get("JobStatus") is None or not is_over:
        return
    policy = view.service["Spec"].get("TaskTemplate", {}).get("RestartPolicy") or {}
    restarts = 0 if policy.get("Condition") == "none" else policy.get("MaxAttempts") or None
    key = "Slot" if "ReplicatedJob" in view.service["Spec"]["Mode"] else "NodeID"
    rows = Counter(task.get(key, 0) for task in view.tasks)
    done = {task.get(key, 0) for task in view.tasks if task["Status"].get("State") == "complete"}
    errors = [error for at, error in _last_errors(view.tasks, key).items() if at not in done]
    if errors and restarts is not None and all(rows[at] > restarts for at in rows.keys() - done):
        raise UpdateStoppedError(
            f"the job failed, and its restart policy allows no more attempts: {errors[-1]}"
        )


def latest_by(
    tasks: Iterable[Mapping[str, Any]], key: str, active: frozenset[str] | None, goal: int
) -> dict[Any, Mapping[str, Any]]:
    """Choose the task to show for each slot or node.

    Of several tasks, the one with the lowest desired state is chosen, since the others are being
    replaced. If these are equal, it is the one with the lowest state, since the others have got
    further already. A finished task of a job comes before all others.
    """
    chosen: dict[Any, Mapping[str, Any]] = {}
    for task in sorted(tasks, key=lambda task: str(task["ID"])):
        state = _number(task["Status"].get("State"))
        if not state or not _number(task.get("DesiredState")):
            continue
        node = task.get("NodeID", "")
        if active is not None and node and node not in active and state <= _RUNNING:
            continue
        place = task.get(key, 0)
        other = chosen.get(place)
        if other is None or _rank(task, goal) < _rank(other, goal):
            chosen[place] = task
    return dict(sorted(chosen.items()))


def _number(state: object) -> int:
    return _NUMBERS.get(str(state), 0)


def _rank(task: Mapping[str, Any], goal: int) -> tuple[bool, int, int]:
    state = _number(task["Status"].get("State"))
    finished_job = goal == _COMPLETE and state == _COMPLETE
    return (not finished_job, _number(task.get("DesiredState")), state)


def may_complete(service: Mapping[str, Any]) -> bool:
    """Tell whether a task of a service has done its work when it exits with 0."""
    policy = service["Spec"].get("TaskTemplate", {}).get("RestartPolicy") or {}
    return "JobStatus" in service or policy.get("Condition") in {"none", "on-failure"}


def _counts(task: Mapping[str, Any], goal: int, view: ServiceSnapshot) -> bool:
    state = _number(task["Status"].get("State"))
    if goal == _COMPLETE or (state == _COMPLETE and may_complete(view.service)):
        return state == _COMPLETE
    return state == _RUNNING and _number(task.get("DesiredState")) <= _RUNNING


def _last_errors(tasks: Iterable[Mapping[str, Any]], key: str) -> dict[Any, str]:
    """Return why the newest failed task of each slot or node has failed, the newest at the end."""
    failed = [task for task in tasks if task["Status"].get("State") in {"failed", "rejected"}]
    failed.sort(key=lambda task: str(task.get("CreatedAt", "")))
    return {task.get(key, 0): task["Status"].get("Err", "") for task in failed}


def _newest_error(tasks: Iterable[Mapping[str, Any]]) -> list[Line]:
    """Return a line with the newest error, where tasks have no lines of their own."""
    error = _last_errors(tasks, "").get(0, "")
    return [Line("last error", _flat(error), width_max=ERROR_WIDTH)] if error else []


def _flat(error: str) -> str:
    return error.replace("\n", " ")


def _task_line(name: str, task: Mapping[str, Any] | None, goal: int, last_error: str) -> Line:
    """Return the line of a slot or node.

    Until its task runs, the line shows the error of the one before, if that has failed. So a user
    sees why the command waits, although another attempt is always under way.
    """
    if task is None:
        return Line(name, " ")
    is_waiting = _number(task["Status"].get("State")) < _RUNNING
    error = task["Status"].get("Err", "") or (last_error if is_waiting else "")
    if error:
        return Line(name, _flat(error), width_max=ERROR_WIDTH)
    state = str(task["Status"].get("State", ""))
    number = min(_number(state), goal)
    filled = round(number / goal * _BAR_WIDTH)
    bar = ("=" * (filled - 1) + ">").ljust(_BAR_WIDTH)
    return Line(name, f"{state.ljust(_STATE_WIDTH)} [{bar}] ", is_bar=True)


def _next_run(service: Mapping[str, Any]) -> str | None:
    """Return when a job with a schedule runs next; None if it runs now, or has no schedule."""
    job = service.get("JobStatus") or {}
    if "Runs" not in job or any(run["Outcome"] == "running" for run in job["Runs"]):
        return None
    return str(job.get("NextExecution", "no time"))
