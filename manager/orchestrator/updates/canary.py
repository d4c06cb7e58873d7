"""The steps of an update: a few tasks get the new version, and have to prove it, before the others.

Which step an update has reached is stored in its status, so the next leader goes on with that one.
How many tasks a step has is computed again in each pass, since services are scaled meanwhile. A
rollback has no steps: nobody wants to try the former version on a few tasks.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from manager.orchestrator.draft import Draft
from manager.orchestrator.rollout import compute_monitored_until, present_step
from manager.orchestrator.updates.status import (
    get_status,
    put_report,
    put_status,
    read_report,
)
from manager.store.tasks.slots import Slot
from proto.objects import (
    Task,
    UpdateCause,
    UpdateReport,
    UpdateState,
    WaitKind,
)
from proto.services.updatereports import format_time, with_report
from proto.services.updatesteps import update_steps
from proto.services.waits import Blocks, make_wait
from proto.states import TaskState


def room_in_step(
    draft: Draft,
    fresh: Mapping[Slot, Task],
    slot_count: int,
    failed: Collection[Slot],
    *,
    monitor_seconds: float,
) -> int:
    """Return how many slots may be updated now; `slot_count` if no step is left.

    The update goes on to the next step when the tasks of the present one have run for long enough.
    It is paused there if the step says so.

    Args:
        draft: the service's tasks.
        fresh: the slots that need no replacement any more, each with its newest task.
        slot_count: how many slots the service has.
        failed: slots whose failure is tolerated; others take their place.
        monitor_seconds: for how long tasks have to run at least.
    """
    assert draft.service is not None
    running = sorted(
        draft.times.begin(task.status.running_at)
        for task in fresh.values()
        if task.status.state is TaskState.RUNNING
    )
    while (step := present_step(draft.service)) is not None:
        size, until = step.size(slot_count), None
        if len(running) >= size:
            seconds = max(step.seconds, monitor_seconds)
            until = compute_monitored_until(draft, running[size - 1], seconds)
        if until is None or until > draft.now:
            _report_step(draft, f"{size} of {slot_count} tasks", until)
            return size - len((draft.waiting | fresh.keys()) - set(failed))
        _pass(draft, is_paused=step.is_pause, of=f"{size} of {slot_count}")
        if step.is_pause:
            return 0
    return slot_count


def _pass(draft: Draft, *, is_paused: bool, of: str) -> None:
    """Store that a step has been passed, and perhaps that the update waits for a user now."""
    assert draft.service is not None
    status = get_status(draft)
    status, report = replace(status, is_first_batch=False, step=status.step + 1), UpdateReport()
    if is_paused:
        name = draft.service.spec.name
        detail = f", {of} tasks are updated: resume with swarm service update --resume {name}"
        status = replace(status, state=UpdateState.PAUSED)
        report = UpdateReport(cause=UpdateCause.STEP_PAUSE, detail=detail)
    put_status(draft, with_report(status, report))


def _report_step(draft: Draft, tasks: str, until: float | None) -> None:
    assert draft.service is not None
    step, count = get_status(draft).step + 1, len(update_steps(draft.service.spec.labels))
    detail = f"; step {step} of {count}, {tasks}"
    if until is not None:
        detail += f", monitoring until {format_time(until)}"
        draft.wait(make_wait(WaitKind.MONITORING, Blocks.UPDATE, until=until))
    put_report(draft, UpdateReport(detail=detail, holdup=read_report(draft).holdup))
