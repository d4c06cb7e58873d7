"""Tells which task stands for a slot's version, and which version its next task gets. Pure.

The successor of a working task is *tentative* until it takes the slot over. The newest task that
is not tentative is the slot's *incumbent*, and a paused update keeps the slot at its version.

A tentative task with the desired state READY is a *preflight*: it gets a node, which fetches its
image and creates its container, but it does not start. `handover.py` takes the next steps.
"""

from __future__ import annotations

from collections.abc import Sequence

from manager.orchestrator.draft import Draft
from manager.orchestrator.rollout import is_dirty, keeps_versions, runs_once
from manager.orchestrator.waits.dependencies import is_paused_by_gate
from manager.store.services.overlap import starts_first
from manager.store.tasks.slots import is_wanted, slot_of
from manager.store.tasks.spec_versions import has_served
from proto.objects import Task, UpdateState
from proto.services.causes import read_update_report
from proto.services.restarts import has_crashed_again, is_ended_by_itself, is_replaced
from proto.states import TaskState
from scheduler import Difference, difference_of


def find_incumbent(rows: Sequence[Task]) -> Task:
    """Return the task that stands for a slot's version, given its tasks from old to new."""
    return next((task for task in reversed(rows) if not task.is_tentative), rows[-1])


def is_preflight(task: Task) -> bool:
    """Tell whether a task is prepared to show that it can take the place of a working one."""
    return task.is_tentative and task.desired_state is TaskState.READY


def find_predecessor(draft: Draft, task: Task) -> Task | None:
    """Return the other wanted task in the slot of a tentative one."""
    rows = draft.rows(slot_of(task))
    return next((row for row in rows if is_wanted(row) and row.id != task.id), None)


def needs_tentative_successor(draft: Draft, task: Task) -> bool:
    """Tell whether a task's slot has a working version, which a failed update must not take."""
    service = draft.service
    assert service is not None
    if runs_once(draft):
        return False
    is_running = task.status.state is TaskState.RUNNING
    if task.is_tentative or is_running or task.spec_version == service.served_version:
        return True
    rows = [row for row in draft.rows(slot_of(task)) if row.spec_version == task.spec_version]
    started = [row for row in rows if row.status.running_at]
    if not started and (attempts := task.attempts) and attempts.restarts >= len(rows):
        # A short history has deleted its predecessors, so only their count of failures is left.
        return attempts.failures <= 1 and not has_crashed_again(task)
    if started and not has_crashed_again(started[-1]):
        return True  # One early end, as in a reboot, does not show that the version is broken.
    return any(has_served(service, row, draft.now) for row in started)


def has_replicated_data(draft: Draft, task: Task) -> bool:
    """Tell whether a rollback may have restored the volumes, so that stopped code stays stopped."""
    pin = draft.get_pin(task.spec_version)
    return pin is not None and bool(pin.node_id)


def outlasts_attempt(draft: Draft, incumbent: Task) -> bool:
    """Tell whether a lost task returns with its version, since the new one has no slot yet.

    An update may wait for minutes before it fails, and a reboot must not take the service down
    for that long.
    """
    service, is_stale = draft.service, draft.versions.is_stale
    assert service is not None
    status = service.update_status
    is_open = status is None or status.state is UpdateState.UPDATING
    # A rollback may lead to a version that cannot run, but must not revive the one that failed.
    if status is not None and status.state is UpdateState.ROLLBACK_STARTED:
        is_proven = incumbent.spec_version == service.served_version
        is_open = is_proven or has_served(service, incumbent, draft.now)
    if not is_open or has_replicated_data(draft, incumbent) or not is_stale(incumbent.spec_version):
        return False
    is_broken = is_ended_by_itself(incumbent) and not incumbent.status.running_at
    if is_broken or incumbent.is_tentative or not needs_tentative_successor(draft, incumbent):
        return False
    if draft.versions.has_new_incumbent:
        return False
    return is_replaced(incumbent, draft.policy_of(incumbent))


def is_renewed(draft: Draft, newest: Task) -> bool:
    """Tell whether a slot's next task has another version of the spec than its newest one.

    While an update is paused, or tries the new version on a few tasks, the others keep theirs.
    So do all while it waits for a migration.
    """
    assert draft.service is not None
    if not is_dirty(draft, newest) or outlasts_attempt(draft, newest):
        return False
    is_kept = (keeps_versions(draft.service) or draft.waits.gate) and not runs_once(draft)
    if not is_kept or draft.difference(newest.spec_version) is not Difference.TEMPLATE:
        return True
    return not _has_update(draft)


def _has_update(draft: Draft) -> bool:
    """Tell whether an update has begun, or will, as there are tasks of a former version to replace.

    If the former version has left its slots empty for good, nothing would ever begin one.
    """
    assert draft.service is not None
    if draft.has_update is None:
        draft.has_update = (
            draft.service.update_status is not None
            or bool(draft.closed.stale)
            or any(_is_to_be_updated(draft, tasks) for tasks in draft.slots().values())
        )
    return draft.has_update


def _is_to_be_updated(draft: Draft, tasks: list[Task]) -> bool:
    newest = tasks[-1]
    if not is_dirty(draft, newest):
        return False
    return any(map(is_wanted, tasks)) or is_replaced(newest, draft.policy_of(newest))


def version_after(draft: Draft, newest: Task) -> int:
    """Return the version of the spec for a slot's next task; 0 means the present one."""
    is_present = is_renewed(draft, newest) or not is_dirty(draft, newest)
    return 0 if is_present else choose_kept_version(draft, newest)


def choose_first_version(draft: Draft) -> int:
    """Return the version for a new slot; 0 means the present one.

    After a failed update that is the last one that served, if other slots still run it or did so
    until the service was stopped, or if it has no files that a later version may have written and
    the update has not stopped it.
    """
    service = draft.service
    assert service is not None
    spec, status = draft.state.specs.get(service.served_version), service.update_status
    if spec is None or status is None or status.state is not UpdateState.PAUSED:
        return 0
    if not read_update_report(status).cause.is_failure:
        return 0
    is_stateless = not spec.task.container.keeps_writes
    was_kept = is_paused_by_gate(service) or starts_first(service.spec)
    versions = (task.spec_version for task in draft.state.tasks if is_wanted(task))
    is_safe = (
        (is_stateless and was_kept) or status.starts_served or service.served_version in versions
    )
    return service.served_version if is_safe else 0


def choose_kept_version(draft: Draft, task: Task) -> int:
    """Return a task's version, with the constraints that have changed without replacing it."""
    assert draft.service is not None
    served = draft.state.specs.get(draft.service.served_version)
    is_later = served is not None and draft.service.served_version > task.spec_version
    if served and is_later and difference_of(draft.spec_of(task), served) is Difference.PLACEMENT:
        return draft.service.served_version
    return task.spec_version


def is_spare(draft: Draft, task: Task) -> bool:
    """Tell whether a task finds no node, and the update has not taken one from its slot."""
    if not _is_refused(task):
        return False
    if not task.is_tentative:
        return True
    incumbent = find_incumbent(draft.rows(slot_of(task)))
    is_lost = incumbent.node_id not in draft.nodes.keeping and not is_wanted(incumbent)
    return is_lost or _is_refused(incumbent)


def _is_refused(task: Task) -> bool:
    return task.status.state < TaskState.ASSIGNED and task.status.wait is not None
