"""Says how a service is doing: which of its replicas crash, and which routes fail. Pure.

A failure lasts until there is evidence of recovery. For a replica, that is a task that has run for
twice as long as those that crashed before it, or for a minute if they crashed within one. For a
route, it is an answer or a new set of tasks.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from manager.store import View
from manager.store.tasks.slots import Slot, is_wanted, number_of, slot_of
from manager.store.tasks.spec_versions import is_up_to_date
from proto.objects import (
    NANOSECONDS,
    FailureCause,
    ReplicatedMode,
    RestartCondition,
    Service,
    Task,
    UpdateConfig,
    is_job,
)
from proto.services.causes import read_update_report
from proto.services.restarts import STABLE_SECONDS, is_ended_by_itself
from proto.states import TaskState
from proto.system.storedtimes import is_future
from scheduler.filters import needs_data_path

QUICK_CRASHES_MIN = 4
"""So many crashes in a row are a loop. A few are usual while a program awaits its database."""
SLOW_CRASHES_MIN = 3
"""So are this many within `RECENT_SECONDS`, if each task had run for a minute."""
RECENT_SECONDS = 900.0
_REPORT_SECONDS = 3.0
"""A proxy's report may be of requests from so long ago."""


class ReplicaHealth(NamedTuple):
    """How a slot is doing with the version of its newest task.

    Attributes:
        crashes: its last crashes in a row, oldest first, as far as the history keeps them.
        failures: how many they are, also those that it has lost; 0 once the slot has recovered.
        is_proven: whether its task has outlived the monitoring time, and recovered if it had to.
    """

    newest: Task
    crashes: tuple[Task, ...] = ()
    failures: int = 0
    is_proven: bool = False

    @property
    def is_running(self) -> bool:
        """Whether its task runs, and is to go on."""
        return is_wanted(self.newest) and self.newest.status.state is TaskState.RUNNING

    @property
    def is_looping(self) -> bool:
        """Whether it keeps crashing."""
        slow = sum(_measure_life(task) >= STABLE_SECONDS for task in self.crashes)
        return self.failures >= (
            SLOW_CRASHES_MIN if slow >= SLOW_CRASHES_MIN else QUICK_CRASHES_MIN
        )


def judge_replicas(view: View, service: Service, now: float) -> dict[Slot, ReplicaHealth]:
    """Judge each slot that has had a task that is up to date."""
    slots: dict[Slot, list[Task]] = {}
    for task in sorted(view.tasks.find("service_id", service.id), key=_order):
        if task.desired_state is not TaskState.REMOVE and is_up_to_date(view, task):
            slots.setdefault(slot_of(task), []).append(task)
    return {slot: judge_replica(service, tasks, now) for slot, tasks in sorted(slots.items())}


def is_paused_by_failure(service: Service) -> bool:
    """Tell whether failed tasks have paused a service's update, and not a user."""
    status = service.update_status
    return bool(status and status.state.is_paused and read_update_report(status).cause.is_failure)


def list_updated(view: View, service: Service, now: float) -> list[ReplicaHealth]:
    """Return the replicas of a service if all of them run its present version; otherwise none."""
    wanted = list(filter(is_wanted, view.tasks.find("service_id", service.id)))
    if not all(t.status.state is TaskState.RUNNING and is_up_to_date(view, t) for t in wanted):
        return []
    replicas = [row for row in judge_replicas(view, service, now).values() if row.is_running]
    mode = service.spec.mode
    return [] if isinstance(mode, ReplicatedMode) and len(replicas) < mode.replicas else replicas


def judge_replica(service: Service, tasks: Sequence[Task], now: float) -> ReplicaHealth:
    """Judge a slot by its tasks, oldest first."""
    # During a move, the task that runs stands for the slot.
    running = (t for t in reversed(tasks) if is_wanted(t) and t.status.state is TaskState.RUNNING)
    newest = next((t for t in running if t.spec_version == tasks[-1].spec_version), tasks[-1])
    crashes = _list_crashes(service, [t for t in tasks if t.spec_version == newest.spec_version])
    is_quick = not crashes or _measure_life(crashes[-1]) < STABLE_SECONDS
    counted = newest.attempts.failures if newest.attempts and is_quick else 0
    is_done = newest.status.state is TaskState.COMPLETE and not crashes
    count = 0 if is_done else max(counted + _is_crash(service, newest), len(crashes))
    health = ReplicaHealth(newest, crashes, count)
    if not health.is_running:
        return health
    seconds = max(_get_monitor_seconds(service), _measure_recovery(health))
    began = newest.status.running_at
    is_proven = now - began > seconds or is_future(began, now)
    return health._replace(failures=0, is_proven=True) if is_proven else health


def has_ended_early(service: Service, task: Task, monitor_seconds: float) -> bool:
    """Tell whether a task has ended by itself before it had run for the monitoring time."""
    is_restarted = service.spec.task.restart.condition is RestartCondition.ANY
    is_done = task.status.state is TaskState.COMPLETE and not is_restarted
    return is_ended_by_itself(task) and not is_done and _measure_life(task) <= monitor_seconds


def has_never_worked(view: View, service: Service) -> bool:
    """Tell whether all tasks of a service's version have ended early, or none of them listens."""
    replicas = judge_replicas(view, service, service.updated_at).values()
    if running := [row.newest for row in replicas if row.is_running]:
        return all(task.status.closed_ports for task in running)
    counts = (row.newest.attempts for row in replicas if row.newest.attempts)
    crashes = [task for row in replicas for task in row.crashes]
    return (
        bool(crashes)
        and all(row.newest.status.state is not TaskState.COMPLETE for row in replicas)
        and all(attempts.restarts == attempts.failures for attempts in counts)
        and all(has_ended_early(service, task, _get_monitor_seconds(service)) for task in crashes)
    )


def _get_monitor_seconds(service: Service) -> float:
    return (service.spec.update or UpdateConfig()).monitor_ns / NANOSECONDS


def _measure_recovery(health: ReplicaHealth) -> float:
    """Return how long a task has to run to show that the crashes before it are over."""
    own = (t for t in health.crashes if t.status.failure is not FailureCause.UNMONITORED)
    lives = list(map(_measure_life, own))
    if sum(seconds >= STABLE_SECONDS for seconds in lives) >= SLOW_CRASHES_MIN:
        return min(2 * max(lives), RECENT_SECONDS)
    if health.failures and not health.crashes:
        return STABLE_SECONDS
    quick = (seconds for seconds in lives if seconds < STABLE_SECONDS)
    return min(2 * max(quick, default=0.0), STABLE_SECONDS)


def _order(task: Task) -> tuple[int, float, str]:
    return number_of(task), task.created_at, task.id


def _measure_life(task: Task) -> float:
    return task.status.timestamp - (task.status.running_at or task.status.timestamp)


def is_meant_to_end(service: Service) -> bool:
    """Tell whether a task that exits with 0 has done its work.

    With a long restart delay, that is how users run a command periodically.
    """
    policy = service.spec.task.restart
    is_periodic = policy.delay_ns / NANOSECONDS >= STABLE_SECONDS
    is_run = is_job(service.spec.mode) or service.is_one_off
    return is_run or is_periodic or policy.condition is not RestartCondition.ANY


def _is_crash(service: Service, task: Task) -> bool:
    if task.status.state is TaskState.COMPLETE:
        return not is_meant_to_end(service) and _measure_life(task) < STABLE_SECONDS
    return is_ended_by_itself(task)


def _list_crashes(service: Service, tasks: Sequence[Task]) -> tuple[Task, ...]:
    """Return the last crashes in a row. A task that has run and was then stopped ends them."""
    crashes: list[Task] = []
    for task in reversed(tasks):
        status = task.status
        if _is_crash(service, task):
            if crashes and _has_recovered_since(task, crashes):
                break
            crashes.append(task)
        elif status.state is TaskState.COMPLETE or (status.running_at and not is_wanted(task)):
            break
    return tuple(reversed(crashes))


def _has_recovered_since(crash: Task, later: Sequence[Task]) -> bool:
    """Tell whether a crash is of another series than the later ones, which are newest first."""
    is_old = later[0].status.timestamp - crash.status.timestamp > RECENT_SECONDS
    return is_old or _measure_life(crash) < STABLE_SECONDS <= _measure_life(later[-1])


def select_failing_routes(view: View, failed_at: Mapping[str, float]) -> dict[str, float]:
    """Of the routes whose requests have failed, leave out those that have other tasks by now.

    Times are those of the last failure, in seconds since the epoch.
    """
    found = {}
    for route, moment in failed_at.items():
        services = list(view.services.find("route", route))
        times = filter(None, (_find_takeover(view, row) for row in services))
        if services and moment >= min(times, default=0.0) + _REPORT_SECONDS:
            found[route] = moment
    return found


def _find_takeover(view: View, service: Service) -> float:
    """Return since when only the versions that run now have answered; 0 if no task runs."""
    if not (up := _list_up(view, service)):
        return 0.0
    versions = {task.spec_version for task in up}
    tasks = view.tasks.find("service_id", service.id)
    others = (t for t in tasks if t.spec_version not in versions and t.status.running_at)
    began = min(task.status.running_at for task in up)
    return max((began, *(task.status.timestamp for task in others)))


def find_cut_off(view: View, service: Service) -> Task | None:
    """Return a task of a service that others must reach, if they can reach none of its tasks."""
    tasks = _list_up(view, service) if needs_data_path(service.spec) else []
    nodes = (view.nodes.get(task.node_id) for task in tasks)
    is_cut_off = all(node is not None and node.is_unreachable for node in nodes)
    return min(tasks, key=_order) if tasks and is_cut_off else None


def _list_up(view: View, service: Service) -> list[Task]:
    tasks = view.tasks.find("service_id", service.id)
    return [t for t in tasks if t.desired_state is t.status.state is TaskState.RUNNING]
