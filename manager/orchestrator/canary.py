"""The steps of an update: a few tasks get the new version, and have to prove it, before the others.

Which step an update has reached is stored in its status, so the next leader goes on with that one.
How many tasks a step has is computed anew in each pass, since services are scaled meanwhile. A
rollback has no steps: nobody wants to try the former version on a few tasks.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import UTC, datetime

import msgspec

from manager.orchestrator.draft import Draft
from manager.orchestrator.plan import Slot
from proto.objects import Service, Task, UpdateState, UpdateStatus
from proto.services.updates import UPDATE_IN_PROGRESS, UPDATE_PAUSED_AS_ASKED
from proto.services.updatesteps import UpdateStep, update_steps
from proto.states import TaskState


def present_step(service: Service) -> UpdateStep | None:
    """Return the step that an update is in, or would begin with; None if it has none or no more."""
    status = service.update_status
    if status is not None and status.state.is_rollback:
        return None
    steps, passed = update_steps(service.spec.labels), status.step if status is not None else 0
    return steps[passed] if passed < len(steps) else None


def keeps_versions(service: Service) -> bool:
    """Tell whether a task that is lost gets a successor of the version that it had.

    Otherwise a version that is on trial, or has failed it, would spread with each lost node.
    """
    status = service.update_status
    if status is not None and not status.state.is_active:
        return status.state.is_paused
    return present_step(service) is not None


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
            until = running[size - 1] + max(step.seconds, monitor_seconds)
        if until is None or until > draft.now:
            _tell(draft, _progress(draft.service, f"{size} of {slot_count} tasks", until))
            if until is not None:
                draft.wake(until)
            return size - len((draft.waiting | fresh.keys()) - set(failed))
        _pass(draft, is_paused=step.is_pause, of=f"{size} of {slot_count}")
        if step.is_pause:
            return 0
    return slot_count


def _pass(draft: Draft, *, is_paused: bool, of: str) -> None:
    """Store that a step has been passed, and perhaps that the update waits for a user now."""
    service = draft.service
    assert service is not None
    assert service.update_status is not None
    status = msgspec.structs.replace(
        service.update_status,
        message=UPDATE_IN_PROGRESS,
        is_first_batch=False,
        step=service.update_status.step + 1,
    )
    if is_paused:
        status = msgspec.structs.replace(
            status,
            state=UpdateState.PAUSED,
            message=(
                f"{UPDATE_PAUSED_AS_ASKED}, {of} tasks are updated: resume with swarm service "
                f"update --resume {service.spec.name}"
            ),
        )
    draft.service = msgspec.structs.replace(service, update_status=status)


def _progress(service: Service, tasks: str, until: float | None) -> str:
    assert service.update_status is not None
    step, count = service.update_status.step + 1, len(update_steps(service.spec.labels))
    text = f"{UPDATE_IN_PROGRESS}; step {step} of {count}, {tasks}"
    if until is None:
        return text
    return f"{text}, monitoring until {datetime.fromtimestamp(until, UTC):%H:%M:%S} UTC"


def _tell(draft: Draft, message: str) -> None:
    service = draft.service
    assert service is not None
    assert service.update_status is not None
    if service.update_status.message != message:
        status: UpdateStatus = msgspec.structs.replace(service.update_status, message=message)
        draft.service = msgspec.structs.replace(service, update_status=status)
