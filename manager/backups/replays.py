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
from proto.databases.walcommands import list_server_options
from proto.errors import PreconditionError
from proto.objects import BackupEntry, BackupSet, LogChain
from worker.backups.messages import Replay


class Replayer(NamedTuple):
    """A service with an image for the log, its paths of the volume, and the node's order."""

    runner: Runner
    targets: tuple[str, ...]
    order: Replay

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


def is_outdated(view: View, row: BackupSet, chain: LogChain) -> bool:
    """Tell whether the volume's service has gone on to another major version."""
    last = max(
        filter(None, map(get_chain, _list_namesakes(view, row))), key=_get_time, default=chain
    )
    return last.major != chain.major


def _get_time(chain: LogChain) -> float:
    return chain.reached_at


def find_replayer(view: View, row: BackupSet, entry: BackupEntry, plan: LogPlan) -> Replayer:
    """Return how a log is replayed.

    Raises:
        PreconditionError: no service has the database.
    """
    chain, directory = plan.chain, PurePosixPath(plan.chain.directory)
    for own in _list_namesakes(view, row):
        runner = find_runner(view, own)
        mounts = list_mounts(own, runner) if runner else []
        above = [mount for mount in mounts if directory.is_relative_to(mount.volume_subpath)]
        if runner is None or not above:
            continue
        container = runner.task.container
        if is_outdated(view, row, chain):
            container = replace(container, image=chain.image)
        path = posixpath.join(above[0].target, directory.relative_to(above[0].volume_subpath))
        order = Replay(
            chain=chain,
            start=plan.files[0].start,
            end=plan.files[-1].end,
            moment=plan.moment,
            path=posixpath.normpath(path),
            options=list_server_options((*container.command, *container.args)),
        )
        runner = runner._replace(task=replace(runner.task, container=container))
        return Replayer(runner, tuple(mount.target for mount in mounts), order)
    raise PreconditionError(
        "the log is replayed in a task of the volume's service: deploy that service first, or "
        f"restore the backup alone with --id {entry.id[:12]}"
    )


def describe_replay(plan: LogPlan, committed_at: float = 0.0) -> str:
    """Name the moment that a replay has reached."""
    last = f", whose last commit is of {rfc3339(round(committed_at, 3))}" if committed_at else ""
    return f"the state of {rfc3339(int(plan.reached_at))}{last}"
