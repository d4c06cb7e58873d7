"""The task in which a restore or a drill replays a database's log, and what it then says. Pure."""

from __future__ import annotations

import posixpath
from collections.abc import Collection
from pathlib import PurePosixPath
from typing import NamedTuple

from msgspec.structs import replace

from gotext.timestamps import rfc3339
from manager.backups.chains import LogPlan, get_chain
from manager.backups.drills.plans import build_task
from manager.backups.runners import Runner, find_runner, list_mounts
from manager.store import View
from manager.store.volumes.anonymous import is_added
from manager.store.volumes.rows import find_spec
from proto.databases.versions import read_version
from proto.databases.walcommands import list_server_options
from proto.errors import PreconditionError
from proto.ids import TaskID
from proto.objects import BackupEntry, BackupSet, ContainerSpec, LogChain, Mount
from worker.backups.messages import Replay


class Replayer(NamedTuple):
    """A service with an image for the log, its paths of the volume, and the node's order.

    `is_outdated` if the service itself has another major version now.
    """

    runner: Runner
    targets: tuple[str, ...]
    order: Replay
    is_outdated: bool

    def isolate(self, staging: str, shared: Collection[str]) -> Runner:
        """Return the idle task that has a staging volume in place of the real one."""
        copies = dict.fromkeys(self.targets, staging)
        return self.runner._replace(task=build_task(self.runner.task, copies, shared, is_idle=True))


def _list_namesakes(view: View, row: BackupSet) -> list[BackupSet]:
    """Return a set, and those of the volumes that have its name now."""
    others = (
        other
        for other in view.table(BackupSet)
        if (other.name, other.collection, other.is_present) == (row.name, row.collection, True)
    )
    return [row, *sorted(others, key=lambda other: other.id)]


def note_server(view: View, row: BackupSet, chain: LogChain, task_id: TaskID) -> LogChain:
    """Return a chain with what a replay needs of its server, once the service has another one."""
    runner, task = find_runner(view, row), view.tasks.get(task_id)
    spec = find_spec(view, task) if task else None
    if not (runner and task and spec and task.service_id == runner.service.id):
        return chain
    mounts = list_mounts(row, runner._replace(task=spec.task))
    return replace(
        chain,
        image=spec.task.container.image,
        mounts=tuple(Mount(target=m.target, volume_subpath=m.volume_subpath) for m in mounts),
        options=_list_options(spec.task.container),
    )


def _list_options(container: ContainerSpec) -> tuple[str, ...]:
    return list_server_options((*container.command, *container.args))


def _is_outdated(view: View, row: BackupSet, chain: LogChain, container: ContainerSpec) -> bool:
    """Tell whether a service has another major version; without one in its tag, the logs tell."""
    if chain.image in {"", container.image}:
        return False
    if version := read_version(container):
        return version.numbers[0] != chain.major
    shipped = filter(None, map(get_chain, _list_namesakes(view, row)))
    return max(shipped, key=lambda other: other.reached_at, default=chain).major != chain.major


def find_replayer(view: View, row: BackupSet, entry: BackupEntry, plan: LogPlan) -> Replayer:
    """Return how a log is replayed.

    Raises:
        PreconditionError: no service has the database.
    """
    chain, directory = plan.chain, PurePosixPath(plan.chain.directory)
    for own in _list_namesakes(view, row):
        if (runner := find_runner(view, own)) is None:
            continue
        container, mounts = runner.task.container, tuple(list_mounts(own, runner))
        options = _list_options(container)
        if is_outdated := _is_outdated(view, row, chain, container):
            taken = {mount.target for mount in (*mounts, *chain.mounts)}
            others = (m for m in container.mounts if m.target not in taken and not is_added(m))
            container = replace(container, image=chain.image, mounts=(*others, *chain.mounts))
            mounts, options = chain.mounts, chain.options
        above = [mount for mount in mounts if directory.is_relative_to(mount.volume_subpath)]
        if not above:
            continue
        path = posixpath.join(above[0].target, directory.relative_to(above[0].volume_subpath))
        order = Replay(
            chain=chain,
            start=plan.files[0].start,
            end=plan.files[-1].end,
            moment=plan.moment,
            path=posixpath.normpath(path),
            options=options,
        )
        runner = runner._replace(task=replace(runner.task, container=container))
        return Replayer(runner, tuple(mount.target for mount in mounts), order, is_outdated)
    raise PreconditionError(
        "the log is replayed in a task of the volume's service: deploy that service first, or "
        f"restore the backup alone with --id {entry.id[:12]}"
    )


def describe_replay(plan: LogPlan, committed_at: float = 0.0) -> str:
    """Name the moment that a replay has reached."""
    last = f", whose last commit is of {rfc3339(round(committed_at, 3))}" if committed_at else ""
    return f"the state of {rfc3339(int(plan.reached_at))}{last}"
