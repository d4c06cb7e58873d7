"""Decides how long the tasks of a service serve on after a deployment has removed it. Pure.

They stop when the rest of the deployment runs, after a time limit, or when something waits for
their capacity, addresses or volumes. `manager.store.services.retiring` finds the conflicts between
specs.
"""

from __future__ import annotations

from msgspec.structs import replace

from manager.orchestrator.draft import Draft
from manager.orchestrator.plan import is_over
from manager.orchestrator.replacing.serving import is_preflight
from manager.orchestrator.rollout import is_active, is_paused
from manager.orchestrator.waits.dependencies import HEARD_SECONDS, find_update_wait
from manager.store import View
from manager.store.tasks.completion import has_completed, list_present_versions
from manager.store.tasks.slots import is_wanted, slot_of
from manager.store.tasks.spec_versions import has_served
from manager.store.volumes.holders import list_removed_holders
from manager.store.volumes.replicated.rows import list_kept_names, list_migrations, list_mounted
from proto.ids import TaskID
from proto.objects import (
    BackupJob,
    ReplicatedMode,
    RetiringService,
    Service,
    Task,
    WaitKind,
    is_job,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.waits import Blocks, make_wait
from proto.states import TaskState
from scheduler import Needs, NodeChoice, Usage, confirm, group_of, needs_of

RETIRING_SECONDS_MAX = 600.0
"""How long the tasks of a removed service serve on while the rest of its deployment is not up."""


def hold_stops(draft: Draft, view: View, row: RetiringService, usage: Usage) -> None:
    """Let the tasks of a retiring service wait that are not stopped yet."""
    until = draft.times.begin(row.created_at) + RETIRING_SECONDS_MAX
    wait = make_wait(WaitKind.DEPLOYMENT, Blocks.STOP, until=until)
    draft.waits.of_task |= dict.fromkeys(list_serving_on(draft, view, row, usage), wait)


def list_serving_on(draft: Draft, view: View, row: RetiringService, usage: Usage) -> set[TaskID]:
    """Return the tasks of a retiring service that are not stopped yet."""
    tasks = [
        task
        for task in draft.tasks()
        if task.status.state is task.desired_state is TaskState.RUNNING
        if task.node_id in draft.nodes.keeping
    ]
    is_late = draft.times.begin(row.created_at) + RETIRING_SECONDS_MAX <= draft.now
    if not tasks or is_late or _are_volumes_needed(view, row, tasks):
        return set()
    stack = view.services.find("stack", row.spec.labels.get(NAMESPACE_LABEL, ""))
    changed = (service for service in stack if service.updated_at >= row.created_at)
    awaited = [service for service in changed if not _is_settled(view, service, draft.now)]
    if not awaited or any(_is_in_way(draft, view, service, tasks, usage) for service in awaited):
        return set()
    draft.wake(draft.now + HEARD_SECONDS)
    return {task.id for task in tasks}


def _is_settled(view: View, service: Service, now: float) -> bool:
    """Tell whether a service runs its present version, or has done its work."""
    if is_active(service) or is_paused(service):
        return False
    if is_job(service.spec.mode) or service.is_one_off:
        return service.job_schedule is not None or has_completed(view, service)
    versions = list_present_versions(view, service)
    wanted = filter(is_wanted, view.tasks.find("service_id", service.id))
    placed = [task for task in wanted if not is_over(task)]
    if not placed:
        return service.spec.mode == ReplicatedMode(replicas=0) or has_completed(view, service)
    return all(
        t.spec_version in versions and has_served(service, t, now) and not t.status.closed_ports
        for t in placed
    )


def _are_volumes_needed(view: View, row: RetiringService, tasks: list[Task]) -> bool:
    """Tell whether a move, a restore, a backup or another service needs the tasks' volumes."""
    names, nodes = list_kept_names(row.spec.task), {task.node_id for task in tasks}
    if not names:
        return False
    users = (service for name in names for service in view.services.find("volume", name))
    return (
        any(not names.isdisjoint(operation.names) for operation in list_migrations(view))
        or any(job.is_open and job.name in names for job in view.table(BackupJob))
        or any(
            volume.is_closed or volume.is_revoked or nodes != {volume.owner}
            for volume in list_mounted(view, row.spec.task)
        )
        or any(row.id in list_removed_holders(view, s) for s in users if _needs_volumes(view, s))
    )


def _needs_volumes(view: View, service: Service) -> bool:
    """Tell whether a service could use its volumes now; a new one is prepared first."""
    tasks = view.tasks.find("service_id", service.id)
    return any(
        task.status.running_at
        or (is_wanted(task) and TaskState.READY <= task.status.state <= TaskState.RUNNING)
        for task in tasks
    )


def _is_gated(view: View, service: Service) -> bool:
    """Tell whether a service that has never run needs nothing yet, since it awaits a migration."""
    wait, tasks = find_update_wait(view, service.id), view.tasks.find("service_id", service.id)
    is_new = all(task.status.state < TaskState.ASSIGNED for task in tasks)
    return is_new and wait is not None and wait.is_gate


def _is_in_way(draft: Draft, view: View, service: Service, own: list[Task], usage: Usage) -> bool:
    """Tell whether a waiting task of another service could start without the retiring tasks."""
    wanted = list(filter(is_wanted, view.tasks.find("service_id", service.id)))
    is_prepared = any(task.status.state is TaskState.READY for task in wanted)
    if is_prepared and draft.state.service_id in list_removed_holders(view, service):
        return True
    waiting = [t for t in wanted if t.status.state < TaskState.ASSIGNED and t.status.wait]
    if not waiting or _is_gated(view, service):
        return False
    is_held = any(task.status.wait is WaitKind.REMOVED_SERVICE for task in waiting)
    if is_held and draft.state.service_id in list_removed_holders(view, service):
        return True
    if any(task.status.state is TaskState.NEW for task in waiting):
        networks = {place.network_id for task in own for place in task.networks}
        return any(place.target in networks for place in service.spec.task.networks)
    slots = {slot_of(task) for task in waiting if is_preflight(task)}
    group, nodes = replace(group_of(service), task_ids=(waiting[0].id,)), draft.nodes.by_id
    homes = {task.node_id or task.home for task in waiting}

    def list_fitting() -> set[str]:
        places = nodes if "" in homes else homes
        return {n for n in places if isinstance(confirm(group, [n], nodes, usage)[0], NodeChoice)}

    with usage.trial():
        for task in (task for task in wanted if slot_of(task) in slots):
            usage.apply(task, None)
        if list_fitting():
            return False
        for row in view.table(RetiringService):
            for task in view.tasks.find("service_id", row.id):
                usage.apply(task, None)
        holders = {task.node_id for task in own if needs_of(draft.spec_of(task)) != Needs()}
        return not holders.isdisjoint(list_fitting())
