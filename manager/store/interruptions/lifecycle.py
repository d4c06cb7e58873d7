"""Records the tasks that some work stops, and decides whether they have returned. Pure.

Invariant: an interruption is over a bounded time after its work has ended.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from manager.store.tables import View
from proto.objects import NANOSECONDS, ReplicatedMode, Service, Task, WaitKind
from proto.objects.backups import DONE, FAILED, RUNNING, InterruptedTask, Interruption
from proto.services.restarts import is_ended_by_itself, is_replaced
from proto.states import TaskState
from proto.text import printable

_START_SECONDS_MAX = 300.0
"""How long a successor may take to run, beyond the start period of its health check."""
_UNPLACED_SECONDS_MAX = 15.0
_FAILURES_MAX = 3
_STABLE_SECONDS = 2.0
"""Without a health check, a program that rejects its data is running until it exits."""
_TASKS_MAX = 256
_REASON_CHARACTERS_MAX = 300


class _Delay(NamedTuple):
    """Why a slot has no running task; `is_final` if nobody should wait for it any longer."""

    reason: str
    is_final: bool = False


def begin_interruption(
    tasks: Iterable[Task], earlier: Interruption | None = None
) -> Interruption | None:
    """Return the record of tasks that are being stopped, with those of an `earlier` attempt."""
    new = (InterruptedTask(task.id, task.service_id, task.slot, task.node_id) for task in tasks)
    slots = {(t.service_id, t.slot): t for t in (*(earlier.tasks if earlier else ()), *new)}
    return Interruption(tasks=tuple(slots.values())[:_TASKS_MAX]) if slots else None


def is_awaited(interruption: Interruption | None, state: str) -> bool:
    """Tell whether work in a `state` has ended, and only its tasks are yet to return."""
    return interruption is not None and not interruption.is_over and state in {DONE, FAILED}


def advance_interruption(
    view: View, interruption: Interruption | None, state: str, now: float
) -> Interruption | None:
    """Return the interruption of work in a `state` as it has to be stored now."""
    if interruption is None or not is_awaited(interruption, state):
        return interruption
    since, is_over = min(interruption.released_at or now, now), True
    for stopped in interruption.tasks:
        service = view.services.get(stopped.service_id)
        tasks = [] if service is None else _list_slot(view, stopped)
        if service is None or (
            _has_returned(service, tasks, now) if tasks else _is_full(view, service)
        ):
            continue
        delay = _find_delay(service, tasks, since, now, has_work_failed=state == FAILED)
        health = service.spec.task.container.healthcheck
        limit = _START_SECONDS_MAX + (health.start_period_ns / NANOSECONDS if health else 0.0)
        if delay.is_final or now > since + limit:
            reason = printable(delay.reason, _REASON_CHARACTERS_MAX)
            error = f"service {service.spec.name} did not start again: {reason}"
            return replace(interruption, released_at=since, is_over=True, error=error)
        is_over = False
    return replace(interruption, released_at=since, is_over=is_over)


def _list_slot(view: View, stopped: InterruptedTask) -> list[Task]:
    """Return the tasks of a stopped task's slot, oldest first."""
    tasks = (
        task
        for task in view.tasks.find("service_id", stopped.service_id)
        if task.slot == stopped.slot and (task.slot or task.node_id == stopped.node_id)
        if task.desired_state is not TaskState.REMOVE
    )
    return sorted(tasks, key=lambda task: (task.attempts.number if task.attempts else 0, task.id))


def _is_full(view: View, service: Service) -> bool:
    """Tell whether a service needs no more slots, as after a scale-down."""
    mode, tasks = service.spec.mode, view.tasks.find("service_id", service.id)
    slots = {task.slot for task in tasks if task.desired_state is not TaskState.REMOVE}
    return not isinstance(mode, ReplicatedMode) or len(slots) >= mode.replicas


def _has_returned(service: Service, tasks: list[Task], now: float) -> bool:
    if tasks[-1].status.state is TaskState.COMPLETE:
        return not is_replaced(tasks[-1], service.spec.task.restart)  # It was to run only once.
    return any(
        task.desired_state is task.status.state is TaskState.RUNNING
        and abs(now - task.updated_at) >= _STABLE_SECONDS
        for task in tasks
    )


def _find_delay(
    service: Service, tasks: list[Task], since: float, now: float, *, has_work_failed: bool
) -> _Delay:
    if not tasks:
        return _Delay("it has no task")
    newest = tasks[-1]
    is_last = not is_replaced(newest, service.spec.task.restart)
    if ended := [task for task in tasks if is_ended_by_itself(task) and task.updated_at >= since]:
        last = ended[-1]
        # The history may have dropped some of them.
        count = max(len(ended), last.attempts.failures + 1 if last.attempts else 0)
        is_final = count >= _FAILURES_MAX or (last is newest and is_last)
        return _Delay(last.status.err or "its task has exited", is_final)
    status = newest.status
    has_no_node = status.state < TaskState.ASSIGNED and (
        has_work_failed or status.wait is WaitKind.NODE
    )
    is_stuck = has_no_node or (status.state.is_terminal and is_last)
    is_late = now > max(since, newest.updated_at) + _UNPLACED_SECONDS_MAX
    return _Delay(status.err or f"its task is {status.state.name.lower()}", is_stuck and is_late)


def describe_outcome(
    interruption: Interruption | None, state: str, message: str
) -> tuple[str, str]:
    """Return the state and the message of some work as clients see them."""
    if is_awaited(interruption, state):
        return RUNNING, "starting the tasks"
    if interruption is not None and interruption.error:
        return FAILED, f"{message}; but {interruption.error}"
    return state, message
