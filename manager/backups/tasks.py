"""What a node asks of the leader during a job: to stop tasks, or to run a helper. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from manager.backups.runners import Runner, expand_templates, find_replay_path, find_runner
from manager.control.services.control import write_creation
from manager.control.specs import service_changes
from manager.store import Transaction, View
from manager.store.database_passwords import await_password
from manager.store.interruptions.lifecycle import (
    advance_interruption,
    begin_interruption,
    is_awaited,
)
from manager.store.interruptions.successors import (
    list_templates,
    require_restart,
)
from manager.store.tasks.stops import stop_task
from proto.errors import PreconditionError, RuntimeFailedError
from proto.ids import NodeID, ServiceID, TaskID
from proto.objects import (
    BackupJob,
    BackupSet,
    Driver,
    HealthConfig,
    Mount,
    Placement,
    ResourceRequirements,
    RestartCondition,
    RestartPolicy,
    Service,
    ServiceSpec,
    StopReason,
    is_job,
)
from proto.objects.backups import RESTORE
from proto.services.restarts import is_moved
from proto.states import TaskState
from proto.volumes.copies import make_scratch
from scheduler import volumes_on_nodes
from worker.backups.messages import name_staging_volume
from worker.copying.volumes import UNSCHEDULED

_NEVER_UNHEALTHY = 2**31 - 1
"""The retries of a helper's health check, which may read the data that the command replaces."""


def stop_tasks(
    tx: Transaction, node_id: NodeID, task_ids: Iterable[TaskID], job_ids: Iterable[str] = ()
) -> None:
    """Have tasks of a node replaced; the orchestrator creates their successors at once.

    The jobs remember those that ran, and wait for their return.

    Raises:
        ConflictError: a successor could not start on that node.
    """
    stopped = [
        task
        for task in filter(None, map(tx.tasks.get, dict.fromkeys(task_ids)))
        if task.node_id == node_id and task.desired_state <= TaskState.RUNNING
    ]
    require_restart(tx, stopped)
    running = [task for task in stopped if task.status.state is TaskState.RUNNING]
    for job in filter(None, map(tx.table(BackupJob).get, job_ids)):
        tx.update(replace(job, interruption=begin_interruption(running, job.interruption)))
    for task in stopped:
        tx.update(stop_task(task, StopReason.BACKUP))


def has_running(view: View, node_id: NodeID, task_ids: Iterable[TaskID]) -> bool:
    """Tell whether one of some tasks has not ended on a node."""
    tasks = filter(None, map(view.tasks.get, task_ids))
    return any(t.node_id == node_id and not t.status.state.is_terminal for t in tasks)


def restart_isolated(tx: Transaction) -> None:
    """Have the tasks of a trial replaced, since they keep their rules; a job's run goes on."""
    for task in list(tx.tasks):
        service = tx.services.get(task.service_id)
        if service is None or is_job(service.spec.mode) or not is_moved(service.spec.task.restart):
            continue
        is_given = TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
        if is_given and task.desired_state <= TaskState.RUNNING:
            tx.update(stop_task(task, StopReason.BACKUP))


def list_awaiting(view: View) -> list[str]:
    """Return the jobs that have ended, and whose tasks are yet to return."""
    return [job.id for job in view.table(BackupJob) if is_awaited(job.interruption, job.state)]


def follow_tasks(tx: Transaction, job_id: str) -> None:
    """Store whether the tasks of a job that has ended run again."""
    if (job := tx.table(BackupJob).get(job_id)) is not None:
        interruption = advance_interruption(tx, job.interruption, job.state, tx.now)
        if job.kind == RESTORE and interruption is not None:
            interruption = await_password(tx, interruption, job.node_id, job.name)
        if interruption != job.interruption:
            tx.update(replace(job, interruption=interruption))


def choose_replay(view: View, job: BackupJob, source: BackupSet) -> tuple[BackupSet, Runner]:
    """Return the set whose command reads a dump, and its service; raises as `find_replay`."""
    same_name = view.table(BackupSet).find("volume", (job.node_id, job.name))
    for row in (
        *(r for r in same_name if r.is_present and r.collection == source.collection),
        source,
    ):
        if (runner := find_runner(view, row)) and find_replay_path(row, runner):
            return replace(row, restore_command=runner.restore), runner
    raise PreconditionError(
        "this backup is a dump, which is restored in a task of the volume's service: deploy that "
        "service first, with the volume's labels"
    )


def create_helper(
    tx: Transaction, job: BackupJob, service: Service, path: str, slot: int = 1
) -> None:
    """Add a service with the job's ID: one task of `service`, with the staging volume at `path`.

    It has none of the service's networks, ports or routes, and can change no other data.
    """
    task, name = list_templates(tx, service)[0], name_staging_volume(job.id)
    source = next(mount.source for mount in task.container.mounts if mount.target == path)
    mounts = tuple(
        replace(mount, source=name, volume_labels=UNSCHEDULED, volume_driver=Driver())
        if (mount.type, mount.source) == ("volume", source)
        else isolate_mount(mount)
        for mount in task.container.mounts
    )
    task = replace(task, container=replace(task.container, mounts=mounts), networks=())
    assert name in volumes_on_nodes(task)
    add_helper(tx, job.id, job.node_id, Runner(service, task, slot))


def add_helper(tx: Transaction, job_id: str, node_id: NodeID, runner: Runner) -> None:
    """Run an isolated variant of a service's template once, with its rights and limits."""
    job = tx.table(BackupJob).get(job_id)
    if job is not None and not job.is_open:
        raise PreconditionError(job.message)
    if (node := tx.nodes.get(node_id)) is None:
        raise PreconditionError("the node is not in the cluster any more")
    name, task = name_staging_volume(job_id), expand_templates(runner, node, TaskID(job_id))
    health = replace(task.container.healthcheck or HealthConfig(), retries=_NEVER_UNHEALTHY)
    template = replace(
        task,
        container=replace(task.container, healthcheck=health),
        placement=Placement(constraints=(f"node.id=={node_id}",)),
        resources=ResourceRequirements(limits=task.resources.limits),
        restart=RestartPolicy(condition=RestartCondition.NONE),
        ownership=task.ownership and replace(task.ownership, api_account=""),
    )
    helper = service_changes.created(
        *(tx, ServiceID(job_id), ServiceSpec(name=name, task=template)),
        version=tx.version,
        registry_auth=runner.service.registry_auth,
    )
    write_creation(tx, helper)


def isolate_mount(mount: Mount) -> Mount:
    """Return a mount through which a helper can change no data."""
    if mount.type == "volume" and mount.may_keep_writes:
        return make_scratch(mount)
    return replace(mount, read_only=True) if mount.type == "bind" else mount


def find_helper_task(view: View, job_id: str, kind: str = "restore") -> tuple[TaskID | None, str]:
    """Return the helper's task if it runs, and otherwise what it waits for.

    Raises:
        RuntimeFailedError: it has ended.
    """
    for task in view.tasks.find("service_id", job_id):
        if task.desired_state is TaskState.REMOVE:
            continue
        if task.status.state.is_terminal:
            reason = task.status.err or task.status.message
            raise RuntimeFailedError(f"the task for the {kind} command has ended: {reason}")
        if task.status.state is TaskState.RUNNING:
            return task.id, ""
        return None, task.status.err or "it has not become healthy"
    return None, "it was not created"


def remove_helper(tx: Transaction, job_id: str) -> None:
    """Remove a job's helper, if it has one."""
    if job_id in tx.services:
        tx.delete(Service, job_id)
