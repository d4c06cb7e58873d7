"""Reads tasks for users; only the orchestrator and the nodes change them."""

from __future__ import annotations

import msgspec

from manager.control.references import find_task, find_task_of_container, task_name
from manager.store import Store, View
from manager.store.tasks.spec_versions import is_up_to_date
from proto.errors import NotFoundError
from proto.ids import NodeID, ServiceID, TaskID, container_id_of
from proto.objects import (
    ServiceSpec,
    ServiceSpecVersion,
    Task,
    contents_of,
    is_job,
    spec_version_id,
)
from proto.states import TaskState
from scheduler import eligible

_SHORT_ID = 12
_CONTAINERS_KEPT = 1024


class TaskControl:
    """Reads tasks.

    The argument `ref` of its methods is an ID, a name, or the beginning of an ID that no other has.
    """

    def __init__(self, store: Store) -> None:
        """Read the tasks in `store`."""
        self._store = store
        # The tasks that were found by the first digits of their containers' IDs.
        self._of_containers: dict[str, TaskID] = {}

    def all(self) -> list[Task]:
        """Return all tasks, sorted by ID."""
        return sorted(self._store.view().tasks, key=lambda task: task.id)

    def of(self, service_id: ServiceID) -> list[Task]:
        """Return the tasks of a service, sorted by ID."""
        tasks = self._store.view().tasks.find("service_id", service_id)
        return sorted(tasks, key=lambda task: task.id)

    def on(self, node_id: NodeID) -> list[Task]:
        """Return the tasks of a node, sorted by ID."""
        return sorted(self._store.view().tasks.find("node_id", node_id), key=lambda task: task.id)

    def get(self, ref: str) -> Task:
        """Return one task.

        Raises:
            NotFoundError: there is no such task.
            InvalidError: `ref` fits several tasks.
        """
        return find_task(self._store.view(), ref)

    def of_container(self, ref: str) -> Task | None:
        """Return the task with a container of this name, ID, or beginning of an ID.

        The IDs of containers are derived from those of tasks, so all tasks may have to be visited:
        call this from a thread.

        Raises:
            InvalidError: several containers have IDs that begin so.
        """
        known = self.of_known_container(ref)
        if known is not None:
            return known
        found = find_task_of_container(self._store.view(), ref)
        if found is not None:
            if len(self._of_containers) >= _CONTAINERS_KEPT:
                self._of_containers.clear()
            self._of_containers[container_id_of(found.id)[:_SHORT_ID]] = found.id
        return found

    def of_known_container(self, ref: str) -> Task | None:
        """Return the same as `of_container` at once, if that has found the task lately."""
        known = self._store.view().tasks.get(self._of_containers.get(ref[:_SHORT_ID], ""))
        if known is not None and container_id_of(known.id).startswith(ref):
            return known
        return None

    def name(self, task: Task) -> str:
        """Return a task's name, `<service>.<slot>.<task id>`.

        The tasks of a global service have their node's ID in place of the slot.
        """
        return task_name(self._store.view(), task)

    def explained(self, task: Task) -> Task:
        """Return a task whose error says if it runs with old contents because of a paused update.

        Nothing is stored about that, so it is gone as soon as the pause is.
        """
        reason = former_contents(self._store.view(), task)
        if not reason:
            return task
        return msgspec.structs.replace(
            task, status=msgspec.structs.replace(task.status, err=reason)
        )

    def is_up_to_date(self, task: Task) -> bool:
        """Tell whether a task fits its service's present spec, so that no update replaces it.

        Clients wait for each node that has such a task of a global service. So one does not count
        whose node has lost the service: it is down or drained, or the constraints exclude it.
        """
        view = self._store.view()
        if not is_up_to_date(view, task):
            return False
        is_given_up = task.desired_state > TaskState.RUNNING
        if task.slot or not is_given_up or task.status.state is TaskState.COMPLETE:
            return True
        service, node = view.services.get(task.service_id), view.nodes.get(task.node_id)
        assert service is not None
        return node is not None and bool(eligible(service.spec.task, [node]))

    def spec_of(self, task: Task) -> ServiceSpec:
        """Return the version of its service's spec that a task was created from.

        Raises:
            NotFoundError: the version was deleted, as happens after the task's own row was.
        """
        row_id = spec_version_id(task.service_id, task.spec_version)
        row: ServiceSpecVersion | None = self._store.view().spec_versions.get(row_id)
        if row is None:
            raise NotFoundError("spec version", row_id)
        return row.spec


def former_contents(view: View, task: Task) -> str:
    """Say which old secrets and configs a running task has because an update is paused, and why.

    The result is "" if it has none. Where contents are swapped, tasks get them during a pause too.
    """
    service = view.services.get(task.service_id)
    status = service.update_status if service is not None else None
    if service is None or status is None or not status.state.is_paused or is_job(service.spec.mode):
        return ""
    is_running = task.status.state is TaskState.RUNNING and task.desired_state is TaskState.RUNNING
    row = view.spec_versions.get(spec_version_id(task.service_id, task.spec_version))
    if not is_running or task.status.err or row is None or row.spec_version == service.spec_version:
        return ""
    present, container = contents_of(service.spec), row.spec.task.container
    files: list[tuple[str, str, int]] = [
        *((one.secret_id, one.secret_name, one.version) for one in container.secrets),
        *((one.config_id, one.config_name, one.version) for one in container.configs),
    ]
    old = [
        f"version {max(number, 1)} of {name}"
        for file_id, name, number in files
        if present.get(file_id, number) != number
    ]
    if not old:
        return ""
    name = service.spec.name
    return (
        f"still has {' and '.join(old)} because the update of {name} is paused: `service update "
        f"--force {name}` resumes it, `service rollback {name}` rolls it back; both deliver the "
        "new content"
    )
