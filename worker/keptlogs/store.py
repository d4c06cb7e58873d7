"""Adds, lists and deletes the logs of removed tasks. All functions block."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import msgspec
import structlog

from proto.objects import NANOSECONDS
from proto.parsing.names import NAMESPACE_LABEL
from proto.sessions.keptlogs import LoggedTask
from proto.sessions.logs import TaskOrigin
from worker.files import tree
from worker.keptlogs.budget import Entry
from worker.keptlogs.layout import RECORD_FILE, list_entries, list_names, list_services, locate
from worker.runtime.api import ContainerConfig
from worker.runtime.directory import ContainerDirectory, write_private
from worker.runtime.logs.logpaths import paths
from worker.task.container import ORIGIN_LABEL, PREPARED_LABEL

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_BLOCK_BYTES = 512
_ENTRY_BYTES = 8192
"""What an entry's directory and record take."""
_SCRATCH = ".scratch"
_LABEL = "com.docker.swarm."
_TRUE = frozenset({"1", "t", "true"})
_DECODER = msgspec.json.Decoder(LoggedTask)


def _read_origin(config: ContainerConfig) -> TaskOrigin:
    if ORIGIN_LABEL in config.labels:
        return msgspec.json.decode(config.labels[ORIGIN_LABEL], type=TaskOrigin)
    slot = config.name.rpartition(".")[0].rpartition(".")[2]
    stack = config.labels.get(NAMESPACE_LABEL, "")
    return TaskOrigin(stack=stack, slot=int(slot) if slot.isdecimal() else 0)


def _describe(directory: ContainerDirectory, config: ContainerConfig) -> LoggedTask | None:
    """Describe the container of a task; None for any other, and for one that has no log."""
    labels, is_readable = config.labels, config.log.driver != "none"
    if PREPARED_LABEL not in labels:
        return None
    files = [path.stat() for path in paths(directory.log_directory)]
    if is_readable and not files:
        return None
    ended = directory.exit_status()
    return LoggedTask(
        id=labels[_LABEL + "task.id"],
        service_id=labels[_LABEL + "service.id"],
        service_name=labels[_LABEL + "service.name"],
        node_id=labels[_LABEL + "node.id"],
        origin=_read_origin(config),
        started_ns=(directory.path / "container.json").stat().st_mtime_ns,
        finished_ns=0 if ended is None else int(ended.finished_at * NANOSECONDS),
        exit_code=None if ended is None else ended.exit_code,
        size_bytes=sum(min(file.st_size, file.st_blocks * _BLOCK_BYTES) for file in files),
        details=config.log.details,
        is_readable=is_readable,
    )


def add_entry(root: Path, directory: ContainerDirectory, now: float) -> int:
    """Keep the log of a container whose processes have ended, if it is a task's; return its size.

    Raises:
        OSError: the disk is full, or has failed.
    """
    config = directory.config()
    if config is None or config.log.options.get("cache-disabled", "").lower() in _TRUE:
        return 0
    if (task := _describe(directory, config)) is None or not task.is_readable:
        return 0
    task = msgspec.structs.replace(task, finished_ns=task.finished_ns or int(now * NANOSECONDS))
    root.mkdir(mode=0o700, exist_ok=True)
    scratch = root / _SCRATCH / task.id
    tree.remove(scratch)
    try:
        scratch.mkdir(parents=True)
        size_bytes = _ENTRY_BYTES
        for path in paths(directory.log_directory):
            _link(path, scratch / path.name)
            size_bytes += (scratch / path.name).stat().st_blocks * _BLOCK_BYTES
        write_private(scratch / RECORD_FILE, msgspec.json.encode(task))
        target = locate(root, Entry(int(now), task.service_id, task.id, size_bytes))
        target.parent.mkdir(exist_ok=True)
        if not target.exists():
            scratch.rename(target)
        return size_bytes
    finally:
        tree.remove(scratch)


def _link(source: Path, target: Path) -> None:
    try:
        target.hardlink_to(source)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        shutil.copyfile(source, target)  # The containers have a file system of their own.


def list_all(root: Path) -> list[Entry]:
    """Return all entries."""
    return [entry for service in list_services(root) for entry in list_entries(root, service)]


def delete_entry(root: Path, entry: Entry) -> None:
    """Delete an entry. Its name stays until it is empty, so an interrupted deletion is repeated."""
    path = locate(root, entry)
    (path / RECORD_FILE).unlink(missing_ok=True)
    tree.remove(path)


def remove_leftovers(root: Path) -> None:
    """Remove what a crash has left, and the directories of services without entries.

    `add_entry` must not run meanwhile.
    """
    tree.remove(root / _SCRATCH)
    for service_id in list_services(root):
        if not list_names(root / service_id):
            os.rmdir(root / service_id)  # noqa: PTH106 -- a name


def _read_records(root: Path, service_id: str) -> Iterator[LoggedTask]:
    for entry in list_entries(root, service_id):
        try:
            yield _DECODER.decode((locate(root, entry) / RECORD_FILE).read_bytes())
        except FileNotFoundError:
            continue  # It is being deleted.
        except msgspec.DecodeError:  # The machine has crashed before the file was on the disk.
            log.warning("kept_log_unreadable", task_id=entry.task_id)


def list_tasks(root: Path, containers: Path, service: str, stack: str) -> list[LoggedTask]:
    """Return the present and removed tasks of the services with an ID or name, or of a stack."""

    def is_wanted(service_id: str, service_name: str, origin: TaskOrigin) -> bool:
        # A service can be adopted by a stack, so its name counts too.
        if stack:
            return origin.stack == stack or service_name.startswith(stack + "_")
        return service in {service_id, service_name}

    found: dict[str, LoggedTask] = {}
    # Containers come first: one that is removed meanwhile is among the entries by then.
    for path in containers.glob("[!.]*"):
        directory = ContainerDirectory(path, path)
        with contextlib.suppress(FileNotFoundError):
            config = directory.config()
            if config is None or PREPARED_LABEL not in config.labels:
                continue
            key, name = (config.labels[f"{_LABEL}service.{field}"] for field in ("id", "name"))
            if is_wanted(key, name, _read_origin(config)) and (
                task := _describe(directory, config)
            ):
                found[task.id] = task
    for service_id in list_services(root):
        for task in _read_records(root, service_id):
            if not is_wanted(task.service_id, task.service_name, task.origin):
                break
            found[task.id] = task
    return list(found.values())
