"""Decides what the drill of a volume restores, where, and in what task. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from manager.backups.moments import list_together
from manager.backups.runners import find_replay_path, find_runner
from manager.backups.sets import list_services
from manager.store import View
from manager.store.interruptions.successors import list_templates
from manager.store.volumes.replicated.rows import is_up
from proto.errors import PreconditionError
from proto.objects import (
    BackupEntry,
    BackupSet,
    HealthConfig,
    Mount,
    NetworkAttachmentConfig,
    Node,
    TaskSpec,
)
from proto.services.choices import VOLUME_STAY
from proto.volumes.backuplabels import DUMP
from proto.volumes.copies import make_scratch
from scheduler import eligible

_IDLE = ("sh", "-c", "trap exit TERM; while :; do sleep 3600 & wait; done")
_FIRST_TO_BE_KILLED = 1000
_UNBOUND = {VOLUME_STAY.label: "false"}
"""The next attempt may be on another node, and must not wait for the data of this one."""


def can_restore(view: View, row: BackupSet, entry: BackupEntry) -> bool:
    """Tell whether a backup has files, or is a dump that a service can replay."""
    return entry.method != DUMP or bool(find_replay_path(row, find_runner(view, row)))


def list_companions(view: View, row: BackupSet) -> list[BackupSet]:
    """Return the other volumes that a check gets a copy of, such as that of a database's log."""
    runner = find_runner(view, row) if row.name else None
    if runner is None or not runner.check:
        return []
    return [
        other
        for other in list_together(view, row)
        if other.id != row.id and other.entries
        if any(
            (user.service_id, user.slot) == (runner.service.id, runner.slot) for user in other.users
        )
    ]


def list_nodes(view: View, row: BackupSet) -> list[Node]:
    """Return the nodes that may get a copy, the volume's own first.

    Raises:
        PreconditionError: there is none.
    """
    nodes = [node for node in view.nodes if is_up(view, node.id)]
    tasks = [list_templates(view, service)[0] for service in list_services(view, row)]
    if (runner := find_runner(view, row)) is not None:
        tasks.append(runner.task)
    for task in tasks:
        fitting = set(eligible(task, nodes))
        nodes = [node for node in nodes if node.id in fitting]
    if not tasks:  # Nothing says where else its data may be.
        nodes = [node for node in nodes if node.id == row.node_id]
    if not nodes:
        raise PreconditionError(
            "no node that its services may use is up and active"
            if tasks
            else f"node {row.node_name} is down or removed, and no service says which other to use"
        )
    nodes.sort(key=lambda node: (node.id != row.node_id, node.name))
    return nodes


def list_shareable(task: TaskSpec) -> tuple[str, ...]:
    """Return the paths and the volumes of a node that a drill's task may read, if they are safe."""
    return tuple(
        mount.source
        for mount in task.container.mounts
        if mount.type == "bind" or (mount.type == "volume" and mount.source and mount.read_only)
    )


def build_task(
    task: TaskSpec, copies: Mapping[str, str], shared: Collection[str], *, is_idle: bool
) -> TaskSpec:
    """Return a template that reaches no network, and can change no data but its copies.

    Args:
        task: the template of the service.
        copies: the names of scratch volumes, by their paths in the container.
        shared: those of `list_shareable` that the node has accepted.
        is_idle: whether it only waits for a check, instead of running the service's command.
    """
    mounts = []
    for mount in task.container.mounts:
        plain = Mount(
            source=mount.source,
            target=mount.target,
            volume_subpath=mount.volume_subpath,
            volume_labels=_UNBOUND,
        )
        if mount.target in copies:
            is_exact = is_idle or mount.volume_no_copy
            mounts.append(replace(plain, source=copies[mount.target], volume_no_copy=is_exact))
        elif mount.type == "volume" and mount.read_only and mount.source in shared:
            mounts.append(replace(plain, read_only=True, volume_no_copy=True))
        elif mount.type == "volume":
            mounts.append(make_scratch(mount))
        elif mount.type != "bind":
            mounts.append(mount)
        elif mount.source in shared:
            mounts.append(Mount("bind", mount.source, mount.target, read_only=True))
    container = replace(task.container, mounts=tuple(mounts), oom_score_adj=_FIRST_TO_BE_KILLED)
    if is_idle:
        container = replace(
            container,
            command=_IDLE,
            args=(),
            healthcheck=HealthConfig(test=("NONE",)),
            stop_signal="SIGTERM",
        )
    networks = (NetworkAttachmentConfig(target="none"),)
    return replace(task, container=container, networks=networks)
