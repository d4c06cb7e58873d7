"""Gives a working copy the files of the task that starts, or that is left running on it.

A task is prepared while its predecessor runs, and may never start. So its creation only adds files.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from pathlib import Path

from disk import jobthread
from proto.containers.archives import parse_archives
from proto.containers.embedded import find_embedded_secrets
from proto.ids import container_id_of
from proto.parsing.names import clean_target
from proto.services.choices import RUN_LABEL
from proto.sessions.assignments import Assignment
from proto.volumes.copies import is_copy
from worker.execution.contents import FileContents
from worker.runtime.api import ContainerArchive, Runtime
from worker.runtime.project.delivering import merge_files
from worker.runtime.project.mounting import read_user
from worker.runtime.project.owners import Writer
from worker.task.embedded import convert_embedded
from worker.task.files import file_ids_of
from worker.task.machine import TaskMachine


async def deliver_edits(assignment: Assignment, runtime: Runtime, contents: FileContents) -> None:
    """Merge a task's files into its copies; raises `SwarmError`."""
    if (config := runtime.config(container_id_of(assignment.task.id))) is None:
        return
    container, directory = assignment.spec.task.container, Path(runtime.directory_of(config.id))
    user = read_user(directory)
    is_run = RUN_LABEL in container.labels
    writer = None if user is None or is_run else Writer(assignment.spec.name, user)
    secrets = find_embedded_secrets(container)
    parts = {archive.target: archive.parts for archive in parse_archives(container.labels)}
    found = await contents.get(file_ids_of(assignment))
    mounts = {clean_target(mount.target): mount for mount in config.mounts if mount.seed_record}
    for file in convert_embedded(container, found, ()).files:
        mount = mounts.get(clean_target(file.target))
        if isinstance(file, ContainerArchive) and file.is_copy and mount is not None:
            versions = {secrets[p].secret_id: secrets[p].version for p in parts[file.target]}
            await jobthread.begin(partial(merge_files, file, mount, versions, writer))


def find_survivors(ended: Assignment, machines: Iterable[TaskMachine]) -> list[Assignment]:
    """Return the newest running task on each copy of a task that had other files than it."""
    running = (row.assignment for row in machines if row.has_process)
    others = sorted(
        (row for row in running if row.task.id != ended.task.id),
        key=lambda row: row.task.created_at,
    )
    names = {mount.source for mount in ended.spec.task.container.mounts if is_copy(mount)}
    newest = {
        mount.source: row
        for row in others
        for mount in row.spec.task.container.mounts
        if mount.source in names
    }
    found = {row.task.id: row for row in newest.values() if file_ids_of(row) != file_ids_of(ended)}
    return list(found.values())
