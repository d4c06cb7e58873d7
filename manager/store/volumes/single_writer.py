"""Keeps the jobs of `swarm run` and other tasks from writing to a single-writer mount. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.store.tables import View
from manager.store.volumes import rows
from manager.store.volumes.replicated.rows import is_up
from proto.databases.detection import has_single_writer
from proto.ids import NodeID, TaskID
from proto.objects import Service, ServiceSpec, Task, ownership_of
from proto.states import TaskState

_Written = dict[tuple[str, str], bool]
"""By the type and source of a writable mount, whether it allows only one writer."""


def list_runs(view: View) -> list[Service]:
    """Return the jobs of `swarm run`, sorted by ID."""
    services = view.services
    found = (run for key in services.keys("run_of") for run in services.find("run_of", key))
    return sorted(found, key=lambda run: run.id)


def is_active(view: View, task: Task) -> bool:
    """Tell whether a task has a process, or is going to have one."""
    if task.status.state < TaskState.ASSIGNED:
        return task.desired_state <= TaskState.RUNNING
    return not task.status.state.is_terminal and is_up(view, task.node_id)


def _list_written(view: View, spec: ServiceSpec, task: Task) -> _Written:
    container, found = spec.task.container, _Written()
    for mount in container.mounts:
        source = mount.source
        if mount.type == "volume":
            source = rows.expand_for_task(view, source, spec, task)
        if source and mount.may_keep_writes:
            key = mount.type, source
            found[key] = found.get(key, False) or has_single_writer(container, mount)
    return found


def _find_clash(first: _Written, second: _Written) -> str:
    shared = sorted(first.keys() & second.keys())
    return next((key[1] for key in shared if first[key] or second[key]), "")


def list_writers(view: View, spec: ServiceSpec, node_id: NodeID) -> Iterator[tuple[Service, str]]:
    """Yield the services that a new run must not write beside, each with the mount's source.

    `node_id` is "" if the run may get any node.
    """
    own = _list_written(view, spec, Task(id=TaskID("")))
    for service in sorted(view.services, key=lambda row: row.spec.name) if own else ():
        tasks = list(view.tasks.find("service_id", service.id))
        # A service gets its first task a moment after it is stored.
        for task in tasks or [Task(id=TaskID(""), slot=1)] * bool(service.run_of):
            other = rows.find_spec(view, task) or service.spec
            place = task.node_id or task.home
            is_near = place == node_id or not (place and node_id)
            if not (other.task.container.mounts and is_near and is_active(view, task)):
                continue
            if source := _find_clash(own, _list_written(view, other, task)):
                yield service, source
                break


def find_held_mount(view: View, service: Service) -> str:
    """Return the source of a mount for which a service has to await a run; "" if there is none."""
    collection = ownership_of(service.spec.task).collection
    for run in () if service.run_of else list_runs(view):
        tasks = list(view.tasks.find("service_id", run.id))
        if tasks and not any(is_active(view, task) for task in tasks):
            continue
        if ownership_of(run.spec.task).collection != collection:
            continue
        theirs = _list_written(view, run.spec, Task(id=TaskID("")))
        # A new task is placed in the pass that creates it, so any slot may be next.
        slots = {1, *(slot for _, b in rows.list_bindings(view, service) for slot in b.slots)}
        for slot in sorted(slots):
            task = Task(id=TaskID(""), service_id=service.id, slot=slot)
            if source := _find_clash(_list_written(view, service.spec, task), theirs):
                return source
    return ""
