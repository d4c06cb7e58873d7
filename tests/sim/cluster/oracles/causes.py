"""Typed causes agree with their messages, each stop has a reason, and each wait is listed."""

from manager.orchestrator.wait_listing import list_waits
from proto.objects import Service, Task
from proto.services import causes, oldmessages
from proto.services.updatereports import format_report
from proto.states import TaskState


def _has_all_causes(task):
    """Tell whether the migration would find nothing in a task's messages that it lacks."""
    return oldmessages.convert_task(task) == task


class TypedCauses:
    """Watches the tasks and updates of every story."""

    def __init__(self, cluster):
        self._cluster = cluster
        cluster.on_change.append(self._see_change)

    def _see_change(self, old, new):
        if isinstance(new, Task):
            self._check_task(old, new)
        elif isinstance(new, Service) and (status := new.update_status):
            report = causes.read_update_report(status)
            parsed = oldmessages.parse_update_message(status.message, status.state)
            if (
                format_report(report, status.state) != status.message
                or parsed.cause != report.cause
            ):
                self._cluster.violate(f"an update's cause and message differ: {status}")

    def _check_task(self, old, new):
        cluster, view = self._cluster, self._cluster.committed
        if not _has_all_causes(new):
            cluster.violate(f"a task's causes and messages differ: {new.status}")
        is_wanted = new.desired_state <= TaskState.RUNNING
        has_changed = old and old.desired_state is not new.desired_state
        if has_changed and is_wanted != (new.stop_reason is None):
            cluster.violate(f"a task's stop and its reason differ: {new}")
        if is_wanted and new.status.wait and not (old and old.status.wait):
            self._check_listed(view, new)

    def _check_listed(self, view, task):
        """The leader has just let a task wait, so a reader of that state finds its wait."""
        if task.status.state < TaskState.ASSIGNED and task.service_id in view.services:
            listed = list_waits(view, task.service_id, task.updated_at)
            if not any(task.id in task_ids for _, task_ids in listed):
                self._cluster.violate(f"a wait is not listed: {task.status.err}: {listed}")
