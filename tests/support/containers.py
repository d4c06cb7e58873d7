"""Containers as a node's agent and its runtime tell of them, for tests that have neither."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from proto.ids import container_id_of
from proto.objects import ServiceSpec, Task
from proto.parsing.names import task_name
from proto.states import TaskState
from worker.runtime.api import OpenedRoot
from worker.task.summary import ContainerSummary


def container_of(task: Task, spec: ServiceSpec, **changes: Any) -> ContainerSummary:
    """Describe the container that a task has in its state."""
    state = task.status.state
    is_up = state in {TaskState.STARTING, TaskState.RUNNING}
    summary = ContainerSummary(
        id=container_id_of(task.id),
        name=task_name(spec.name, task.slot, task.node_id, task.id),
        image=spec.task.container.image,
        created_at=task.created_at,
        task_id=task.id,
        pid=task.status.pid,
        exit_code=task.status.exit_code,
        error=task.status.err,
        started_at=task.status.running_at or (task.status.timestamp if is_up else 0),
        ended_at=task.status.timestamp if state.is_terminal else 0,
        ports=task.status.host_ports if is_up else (),
        has_terminal=spec.task.container.tty,
        labels=spec.task.container.labels,
        argv=(*spec.task.container.command, *spec.task.container.args),
        state="running" if is_up else "exited" if state.is_terminal else "created",
    )
    return msgspec.structs.replace(summary, **changes)


class DirectoryRuntime:
    """Has the files of a container in a directory."""

    def __init__(self, root: Path) -> None:
        self._root = root

    @contextlib.contextmanager
    def root_of(self, _container_id: str, *, is_mounted: bool) -> Iterator[OpenedRoot]:
        """Open the directory."""
        assert not is_mounted
        root = os.open(self._root, os.O_PATH | os.O_DIRECTORY)
        try:
            yield OpenedRoot(root)
        finally:
            os.close(root)
