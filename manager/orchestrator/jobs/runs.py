"""The runs of jobs: which slots each has, and when a job with a schedule begins the next.

A plain job runs once for each version of its spec. A job with a schedule
(`proto/services/schedules.py`) has no tasks until a run is due. Then the service gets another
version number with the same spec, which tells the tasks of the run from those before it; the runs
themselves are in the service's `job_schedule`. Each leader decides from that and the date alone:
nothing is run twice or forgotten when the leader changes, and of all that was due while no manager
was there the last is made up for.

All functions are pure.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgspec

from manager.orchestrator.nodes import Nodes
from manager.orchestrator.plan import is_over
from manager.store.tasks.slots import NO_NODE, Slot, is_wanted, number_of, slot_of
from proto.objects import (
    JobRun,
    JobSchedule,
    ReplicatedJobMode,
    RestartPolicy,
    RunOutcome,
    Service,
    ServiceSpec,
    Task,
)
from proto.services.choices import OVERLAP, STARTING_DEADLINE
from proto.services.restarts import is_replaced, policy_of_job
from proto.services.schedules import schedule_of
from proto.states import TaskState
from scheduler import eligible

RUNS_KEPT = 10
RUNS_AT_ONCE_MAX = 20
"""How many runs of a job may be in progress, even if its runs may overlap."""
PUNCTUAL_SECONDS = 5.0
"""A run that begins within this time is not late, however short its deadline is."""
CLOCK_ERROR_SECONDS = 3600.0
"""If the date goes back by more, the time until which all runs have been dealt with was wrong."""


class Window(NamedTuple):
    """The slots of one run: those whose tasks have this version of the spec, or a later one.

    `last` is the number of the last slot; for a job on each node both numbers are 0.
    """

    spec_version: int
    first: int = 0
    last: int = 0

    def has(self, slot: Slot) -> bool:
        """Tell whether a slot belongs to the run."""
        return self.first <= slot[0] <= self.last

    def has_task(self, task: Task) -> bool:
        """Tell whether a task belongs to the run."""
        return self.first <= task.slot <= self.last and task.spec_version >= self.spec_version


def windows_of(service: Service) -> tuple[Window, ...]:
    """Return the slots of the runs that are in progress; a plain job always has one."""
    if schedule_of(service.spec.labels) is None:
        if isinstance(service.spec.mode, ReplicatedJobMode):
            return (Window(service.spec_version, 1, service.spec.mode.total_completions),)
        return (Window(service.spec_version),)
    runs = service.job_schedule.runs if service.job_schedule is not None else ()
    return tuple(_window(run) for run in runs if run.outcome is RunOutcome.RUNNING)


def _window(run: JobRun) -> Window:
    return Window(run.spec_version, run.first + bool(run.slots), run.first + run.slots)


def next_due(service: Service) -> float | None:
    """Return when the next run of a job is due, in seconds since the epoch; None if it has none."""
    schedule = schedule_of(service.spec.labels)
    if schedule is None or service.job_schedule is None:
        return None
    return schedule.following(service.job_schedule.done_until)


def without_overdue(service: Service, now: float) -> Service:
    """Leave out what is due in a service from a backup: the lost cluster may have run it."""
    schedule, known = schedule_of(service.spec.labels), service.job_schedule
    due_at = None if schedule is None else schedule.latest(now)
    if known is None or due_at is None or due_at <= known.done_until:
        return service
    run = _not_begun(due_at, now, RunOutcome.LEFT_OUT, "it may have run before the restore")
    known = msgspec.structs.replace(known, done_until=due_at, runs=_latest((*known.runs, run)))
    return msgspec.structs.replace(service, job_schedule=known)


def follow_schedule(
    service: Service,
    tasks: Iterable[Task],
    specs: Mapping[int, ServiceSpec],
    nodes: Nodes,
    *,
    now: float,
    version: int,
) -> Service | None:
    """Note which runs of a job have ended, and begin the one that is due.

    Args:
        service: the job.
        tasks: all its tasks.
        specs: the versions of its spec, by number.
        nodes: all nodes.
        now: seconds since the epoch.
        version: for the tasks of a run that begins, higher than those of all before.

    Returns:
        The changed service; None if nothing is to be changed.
    """
    schedule = schedule_of(service.spec.labels)
    if schedule is None:
        if service.job_schedule is None:
            return None
        return msgspec.structs.replace(service, job_schedule=None)
    known = service.job_schedule
    counter = service.spec.task.force_update
    if known is None:
        known = JobSchedule(schedule=schedule, done_until=now, force_update=counter)
    if known.schedule != schedule or known.done_until > now + CLOCK_ERROR_SECONDS:
        # What was due by another schedule, or by a wrong clock, says nothing about this one.
        known = msgspec.structs.replace(known, schedule=schedule, done_until=now)
    rows = list(tasks)
    runs = tuple(
        _judged(run, service.spec, rows, specs, nodes, now=now)
        if run.outcome is RunOutcome.RUNNING
        else run
        for run in known.runs
    )
    due_at = schedule.latest(now)
    if counter != known.force_update:
        due_at = now
    elif due_at is not None and due_at <= known.done_until:
        due_at = None
    if due_at is not None:
        labels = service.spec.labels
        is_late = now - due_at > max(STARTING_DEADLINE.of(labels), PUNCTUAL_SECONDS)
        run = _not_begun(due_at, now, RunOutcome.MISSED, "no manager was available in time")
        if not is_late:
            runs, run = _begin(runs, OVERLAP.of(labels), service.spec, due_at, now, version)
        runs = _latest((*runs, run))
    changed = msgspec.structs.replace(
        known,
        done_until=max(known.done_until, due_at or 0.0),
        force_update=counter,
        runs=runs,
    )
    if changed == service.job_schedule:
        return None
    begins = any(run.spec_version == version for run in runs)
    return msgspec.structs.replace(
        service,
        job_schedule=changed,
        spec_version=version if begins else service.spec_version,
    )


def _begin(  # noqa: PLR0917 -- all that the new run depends on
    runs: tuple[JobRun, ...],
    overlap: str,
    spec: ServiceSpec,
    due_at: float,
    now: float,
    version: int,
) -> tuple[tuple[JobRun, ...], JobRun]:
    """Return the runs so far, of which the new one may replace some, and the new one."""
    slots = spec.mode.total_completions if isinstance(spec.mode, ReplicatedJobMode) else 0
    present = [run for run in runs if run.outcome is RunOutcome.RUNNING]
    run = JobRun(spec_version=version, due_at=due_at, slots=slots, started_at=now)
    obstacle = ""
    if isinstance(spec.mode, ReplicatedJobMode) and not slots:
        # Without slots a run would be taken for one on each node.
        obstacle = "the job has no tasks"
    elif present and overlap == "forbid":
        obstacle = "the previous run was still active"
    elif overlap == "allow" and len(present) >= RUNS_AT_ONCE_MAX:
        obstacle = f"{len(present)} runs were still active"
    if obstacle:
        return runs, _not_begun(due_at, now, RunOutcome.LEFT_OUT, obstacle)
    if not present:
        return runs, run
    if overlap == "replace":
        ended = {"ended_at": now, "outcome": RunOutcome.REPLACED}
        return tuple(
            msgspec.structs.replace(one, **ended) if one in present else one for one in runs
        ), run
    return runs, msgspec.structs.replace(run, first=_free(present, slots))


def _not_begun(due_at: float, now: float, outcome: RunOutcome, reason: str) -> JobRun:
    return JobRun(due_at=due_at, ended_at=now, outcome=outcome, reason=reason)


def _free(present: Iterable[JobRun], slots: int) -> int:
    """Return after which number there are as many slots that no present run has."""
    first = 0
    for run in sorted(present, key=lambda run: run.first):
        if run.first >= first + slots:
            break
        first = max(first, run.first + run.slots)
    return first


def _latest(runs: tuple[JobRun, ...]) -> tuple[JobRun, ...]:
    """Return the runs to keep: the last ones, and all that have not ended."""
    old = runs[:-RUNS_KEPT]
    return (*(run for run in old if run.outcome is RunOutcome.RUNNING), *runs[-RUNS_KEPT:])


def _judged(
    run: JobRun,
    spec: ServiceSpec,
    tasks: Iterable[Task],
    specs: Mapping[int, ServiceSpec],
    nodes: Nodes,
    *,
    now: float,
) -> JobRun:
    """Return a run that was in progress, with its outcome if it has ended."""
    window = _window(run)
    if any(is_wanted(task) and not is_over(task) and window.has_task(task) for task in tasks):
        return run  # Each pass over a large job gets here, and few get any further.
    slots: defaultdict[Slot, list[Task]] = defaultdict(list)
    for task in tasks:
        if window.has_task(task):
            slots[slot_of(task)].append(task)
    wanted = {(number, NO_NODE) for number in range(window.first, window.last + 1)}
    if not run.slots:
        wanted = {(0, node_id) for node_id in eligible(spec.task, nodes.all)}
    if not wanted <= slots.keys():
        return run
    if not slots:
        reason = "no node could take a task"
        return msgspec.structs.replace(run, ended_at=now, outcome=RunOutcome.FAILED, reason=reason)
    completed = {slot for slot, rows in slots.items() if any(map(_is_complete, rows))}
    for slot in slots.keys() - completed:
        newest = max(slots[slot], key=lambda task: (number_of(task), task.created_at))
        if slot not in wanted and not is_wanted(newest):
            continue  # The node was drained or lost, so no other task follows there.
        # A node that is down will not say how the task has ended.
        may_run = not is_over(newest) and newest.node_id in nodes.answering
        if may_run or _is_followed(newest, specs[newest.spec_version].task.restart):
            return run
    outcome = RunOutcome.COMPLETE if completed >= slots.keys() else RunOutcome.FAILED
    return msgspec.structs.replace(run, ended_at=now, outcome=outcome)


def _is_complete(task: Task) -> bool:
    return task.status.state is TaskState.COMPLETE


def _is_followed(task: Task, policy: RestartPolicy) -> bool:
    """Tell whether a task is followed by another; one that waits for a node has yet to begin."""
    is_waiting = task.status.state < TaskState.ASSIGNED
    return is_waiting or is_replaced(task, policy_of_job(policy))
