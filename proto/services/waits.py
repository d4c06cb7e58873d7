"""The one type for everything that tasks and updates wait for, and its wording. Pure."""

from __future__ import annotations

import re
from enum import Flag, auto
from typing import Literal, NamedTuple

import msgspec

from proto.ids import NodeID
from proto.objects import Task, WaitKind


class Blocks(Flag):
    """What a wait keeps from happening."""

    PLACE = auto()
    """A task gets no node."""
    START = auto()
    """A task is not created, or a prepared one does not start."""
    STOP = auto()
    """A task runs on that is to be stopped."""
    UPDATE = auto()
    """An update does not go on. With `PLACE` it is a *gate*, which holds new replicas too."""


class Awaited(NamedTuple):
    """An object that a wait concerns.

    Attributes:
        id: "" for a service that does not exist; the name of a volume.
        name: what the message calls it.
    """

    kind: Literal["service", "task", "node", "volume"]
    id: str
    name: str


class Wait(msgspec.Struct, frozen=True):
    """Something that a service's tasks or its update wait for. Times are seconds since the epoch.

    Attributes:
        reason: the message for users. No decision reads it.
        until: when it ends at the latest; None if no time ends it.
        recheck_at: when to look again although no task changes; None if there is no need.
        since: from when an update's timeout counts, at the earliest; infinite if not yet.
        failure: the name of an awaited service that will not complete, and why; "" if none.
        names: those of the services whose changes may end it.
        exempt_nodes: those on which the tasks of a global service need not wait.
    """

    kind: WaitKind
    blocks: Blocks
    reason: str
    objects: tuple[Awaited, ...] = ()
    until: float | None = None
    recheck_at: float | None = None
    since: float = 0.0
    failure: str = ""
    names: tuple[str, ...] = ()
    exempt_nodes: frozenset[NodeID] = frozenset()

    @property
    def is_gate(self) -> bool:
        """Whether no task of the service's new version may start meanwhile."""
        return (Blocks.UPDATE | Blocks.PLACE) in self.blocks

    def holds(self, task: Task) -> bool:
        """Tell whether a task has to wait."""
        return task.node_id not in self.exempt_nodes


# The numbers stand for the names of the wait's objects.
_WORDING = {
    WaitKind.SERVICE_CREATION: "waiting for service {0} to be created{detail}",
    WaitKind.SERVICE_START: "waiting for service {0} to start{detail}",
    WaitKind.SERVICE_HEALTH: "waiting for service {0} to be healthy{detail}",
    WaitKind.SERVICE_RUNNING: "waiting for service {0} to run{detail}",
    WaitKind.SERVICE_COMPLETION: "waiting for service {0} to complete{detail}",
    WaitKind.SERVICE_UPDATE: "waiting for the update of service {0} to finish{detail}",
    WaitKind.REMOVED_SERVICE: (
        "waiting for the removed service's tasks to stop and release its volumes"
    ),
    WaitKind.DEPLOYMENT: "waiting for the rest of its deployment to run",
    WaitKind.MIGRATION: "waiting for the earlier run, task {0}, to finish",
    WaitKind.DATABASE: "waiting for {detail} of service {0}",
    WaitKind.TRIAL: "waiting for the end of the trial restore, since {detail}",
    WaitKind.BACKUP_RESTORE: "waiting for volume {0} to be restored from its backup",
    WaitKind.SNAPSHOT_RESTORE: "waiting for volume {0} to be restored from a snapshot",
    WaitKind.SNAPSHOT: "waiting for a snapshot of volume {0}",
    WaitKind.PROMOTION: "waiting for a copy of volume {0} to be promoted",
    WaitKind.VOLUME_OWNER: "the owner of volume {0} is down: see swarm volume inspect {0}",
    WaitKind.VOLUME_MOVE: "waiting for volume {names} to move",
    WaitKind.VOLUME_PREPARATION: "waiting for volume {0} to be prepared{detail}",
    WaitKind.VOLUME_CONFIRMATION: "waiting for node {1} to confirm that it still has volume {0}",
    WaitKind.VOLUME_MISSING: "waiting for volume {0}, which {detail}",
    WaitKind.VOLUMES_APART: (
        "waiting for its volumes to be on one node ({0} is on {1}, and {2} on {3}): bring them "
        "together with swarm volume migrate or swarm volume restore"
    ),
    WaitKind.PREVIOUS_WRITER: "waiting for the previous task to stop using its volume",
    WaitKind.RUN: "waiting for a command of swarm run to stop writing to {detail}",
    WaitKind.NODE: "{detail}",
    WaitKind.ADDRESS: "{detail}",
    WaitKind.PREEMPTION: "waiting on node {0} for {detail} to stop (lower priority)",
    WaitKind.RETURNING_NODES: "waiting up to {detail} s for more nodes to return",
    WaitKind.LOST_RUN: "waiting up to {detail} s for the node of task {0}",
    WaitKind.OUTAGE: "waiting for nodes that went silent together",
    WaitKind.NODES_AWAY: "waiting for one of its nodes to accept tasks",
    WaitKind.RESTART_DELAY: "waiting for the restart delay",
    WaitKind.PREVIOUS_TASK: "waiting for the previous task to stop",
    WaitKind.SUCCESSOR: "waiting for its replacement to run",
    WaitKind.PRESENT_VERSION: "waiting to be replaced by a task of the present version",
    WaitKind.NEW_TASK: "waiting for task {0} to run",
    WaitKind.MONITORING: "waiting for the new tasks to run for the monitoring time",
    WaitKind.ANSWER: "waiting for the new version to answer a request",
    WaitKind.STAND_IN: "waiting for a healthy task, since this one still answers its requests",
    WaitKind.UPDATE_DELAY: "waiting for the update's delay",
    WaitKind.PAUSE: "{detail}",
    WaitKind.UNKNOWN: "{detail}",
}
_COUNTS = re.compile(r"[0-9]+ node(s are| is|s)?")


def make_wait(
    kind: WaitKind, blocks: Blocks, *objects: Awaited, detail: str = "", until: float | None = None
) -> Wait:
    """Return a wait with its message; `detail` is the text that the wording leaves open."""
    names = [awaited.name for awaited in objects]
    reason = _WORDING[kind].format(*names, names=", ".join(names), detail=detail)
    return Wait(kind, blocks, reason, objects, until, recheck_at=until)


def await_volume(name: str) -> Awaited:
    """Return a volume as the object of a wait."""
    return Awaited("volume", name, name)


def await_task(task: Task) -> Awaited:
    """Return a task as the object of a wait."""
    return Awaited("task", task.id, task.id)


def strip_node_counts(reason: str) -> str:
    """Return a message without its numbers of nodes, whose change alone is not worth a write."""
    return _COUNTS.sub("", reason)
