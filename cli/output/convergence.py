"""Decides what a command shows while the tasks of a service start. Pure.

It only describes the state that a manager reports. Whether the service has succeeded or failed is
that manager's verdict.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from proto.services.choices import STOPPED
from proto.services.updates import UPDATE_IN_PROGRESS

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
    """

    service: Mapping[str, Any]
    tasks: Sequence[Mapping[str, Any]]
    active_nodes: frozenset[str]


class ProgressStep(NamedTuple):
    """The lines to show, and whether all tasks are there."""

    lines: list[Line]
    is_done: bool = False


class Convergence:
    """Describes the progress of one service."""

    def __init__(self) -> None:
        """Begin without having shown anything."""
        self._rolling_back = False
        self._note = UPDATE_IN_PROGRESS
        self._slots: dict[int, int] = {}
        self._is_settled = False

    def describe(self, view: ServiceSnapshot) -> ProgressStep:
        """Return the lines for the present state of the service, and whether its tasks run."""
        if note := explain_early_end(view):
            return ProgressStep([Line("", note)], is_done=True)
        lines = self._describe_update(view.service.get("UpdateStatus") or {})
        is_done = self._look(view, lines)
        is_job = is_done and view.service.get("JobStatus") is not None
        return ProgressStep([*lines, Line("", "job complete")] if is_job else lines, is_done)

    def _describe_update(self, update: Mapping[str, Any]) -> list[Line]:
        state, message = update.get("State", ""), update.get("Message", "")
        was_rolling_back, self._rolling_back = self._rolling_back, state.startswith("rollback")
        if state == "updating" and message != self._note:
            self._note = message
            return [Line("update", message)]
        is_news = state == "rollback_started" and not was_rolling_back and message
        return [Line("rollback", message)] if is_news else []

    def _look(self, view: ServiceSnapshot, lines: list[Line]) -> bool:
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


def explain_early_end(view: ServiceSnapshot) -> str:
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


def _may_complete(service: Mapping[str, Any]) -> bool:
    """Tell whether a task of a service has done its work when it exits with 0."""
    policy = service["Spec"].get("TaskTemplate", {}).get("RestartPolicy") or {}
    return "JobStatus" in service or policy.get("Condition") in {"none", "on-failure"}


def _counts(task: Mapping[str, Any], goal: int, view: ServiceSnapshot) -> bool:
    state = _number(task["Status"].get("State"))
    if goal == _COMPLETE or (state == _COMPLETE and _may_complete(view.service)):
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


def is_scheduled_run_going(service: Mapping[str, Any]) -> bool:
    """Tell whether a job with a schedule runs now."""
    runs = (service.get("JobStatus") or {}).get("Runs", ())
    return any(run["Outcome"] == "running" for run in runs)


def _next_run(service: Mapping[str, Any]) -> str | None:
    """Return when a job with a schedule runs next; None if it runs now, or has no schedule."""
    job = service.get("JobStatus") or {}
    if "Runs" not in job or is_scheduled_run_going(service):
        return None
    return str(job.get("NextExecution", "no time"))
