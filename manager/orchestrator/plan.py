"""The input and the result of a pass: a service's state, and a plan of changes.

A *slot* has one task at a time. In a replicated service each slot has a number, in a global service
each node is a slot.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import msgspec

from proto.objects import Service, ServiceSpec, Task
from proto.states import TaskState


class ServiceState(msgspec.Struct, frozen=True):
    """A service with its tasks and spec versions.

    Attributes:
        service_id: the service's ID.
        service: the service's row; None if the service was removed.
        tasks: all its tasks.
        specs: the versions of its spec that are in use, by number.
    """

    service_id: str
    service: Service | None
    tasks: Collection[Task]
    specs: Mapping[int, ServiceSpec]


class ServicePlan(msgspec.Struct, frozen=True):
    """The changes that a pass has decided on.

    Attributes:
        created: new tasks.
        updated: pairs of a task as it was and as it is to be; the last may be tasks of other
            services, which have to make room.
        deleted: tasks whose rows are to be deleted.
        service: the service with another update status or its previous spec; None if it stays.
        wake_at: when the next pass is due even if nothing happens, in seconds since the epoch; None
            if no time is.
        is_short: whether a task lacks a node or an address, so that a pass is due when one is free.
        is_partial: whether there was more to do than a pass may do, so that the next is due at
            once.
    """

    created: tuple[Task, ...] = ()
    updated: tuple[tuple[Task, Task], ...] = ()
    deleted: tuple[Task, ...] = ()
    service: Service | None = None
    wake_at: float | None = None
    is_short: bool = False
    is_partial: bool = False

    @property
    def is_empty(self) -> bool:
        """Whether the plan changes nothing."""
        return not (self.created or self.updated or self.deleted or self.service)


def is_over(task: Task) -> bool:
    """Tell whether a task cannot be running: it was not assigned yet, or it has ended."""
    return not TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING


def has_had_node(task: Task) -> bool:
    """Tell whether a task was given to a node, or restarts one that was and may be deleted."""
    return task.status.state >= TaskState.ASSIGNED or bool(task.attempts and task.attempts.restarts)
