"""The released forms of waits, and of what was read from messages. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from manager.orchestrator.draft import Draft
from manager.orchestrator.recovery.returns import Window, await_returns
from manager.orchestrator.updates.holdups import explain_holdup
from manager.orchestrator.waits.dependencies import find_start_wait, find_update_wait
from manager.orchestrator.waits.gates import find_lost_run
from manager.store import View
from manager.store.volume_places import has_volumes
from manager.store.volumes.holders import list_removed_holders
from manager.store.volumes.legacy import find_left_data
from manager.store.volumes.rows import list_inherited
from proto.ids import NodeID, ServiceID
from proto.objects import LeftData, Service, ServiceSpec, Task, TaskStatus, WaitKind
from proto.services.waits import Blocks, Wait
from proto.volumes.anonymous import find_image_volumes

WAITING = await_returns(Window(0.0, frozenset(), frozenset())).reason


class Obstacle(msgspec.Struct, frozen=True):
    """The service that another one waits for. A pass takes it in place of a `Wait`.

    Attributes:
        names: the names in the cluster that it has or will have.
        reason: what is waited for, for the status of tasks.
        until: when the wait may end though no task changes, in seconds since the epoch.
        is_gate: whether no task of the waiting service's new version may start meanwhile.
        failure: the name of an awaited service that will not complete, and why; "" if none.
        exempt_nodes: those on which the tasks of a global service need not wait.
    """

    names: tuple[str, ...]
    reason: str
    until: float | None = None
    is_gate: bool = False
    failure: str = ""
    exempt_nodes: frozenset[NodeID] = frozenset()

    kind = WaitKind.UNKNOWN
    since = 0.0
    blocks = Blocks.PLACE | Blocks.START

    @property
    def recheck_at(self) -> float | None:
        """The name that `until` has in a `Wait`."""
        return self.until

    def holds(self, task: Task) -> bool:
        """Tell whether a task has to wait."""
        return task.node_id not in self.exempt_nodes


def _to_obstacle(wait: Wait | None) -> Obstacle | None:
    if wait is None:
        return None
    until, exempt = wait.recheck_at, wait.exempt_nodes
    return Obstacle(wait.names, wait.reason, until, wait.is_gate, wait.failure, exempt)


def obstacle_of(
    view: View,
    service_id: ServiceID,
    now: float,
    is_heard: Callable[[NodeID], bool] = lambda _: True,
) -> Obstacle | None:
    """Return what a service's tasks have to wait for; None if they may start."""
    return _to_obstacle(find_start_wait(view, service_id, now, is_heard))


def update_obstacle_of(view: View, service_id: ServiceID) -> Obstacle | None:
    """Return what an update of a service has to wait for before it replaces the first task."""
    return _to_obstacle(find_update_wait(view, service_id))


def explain_lost_run(draft: Draft, task: Task) -> str:
    """Return why a one-off task waits if the same run may go on behind a cut link; else ""."""
    wait = find_lost_run(draft, task)
    return "" if wait is None else wait.reason


def describe_holdup(draft: Draft, starting: Iterable[Task], failed: Iterable[Task]) -> str:
    """Return what an update waits for, given its new tasks; "" if they get on as usual."""
    return explain_holdup(draft, starting, failed).removeprefix("waiting for ")


def parse_image_volumes(error: str) -> list[str] | None:
    """Return the paths in an error of `check_image_volumes`; None for any other text."""
    return find_image_volumes(TaskStatus(err=error))


def left_data_for(view: View, spec: ServiceSpec) -> LeftData | None:
    """Return what a removed service has left for the one with this spec, if any has."""
    if not has_volumes(view, spec):
        return find_left_data(view, spec)
    if not (found := list_inherited(view, Service(id=ServiceID(""), spec=spec))):
        return None
    return LeftData(
        name=spec.name,
        service_id=found[-1][1].service_id,
        volumes=tuple(sorted({binding.template or row.name for row, binding in found})),
        homes={slot: row.node_id for row, binding in found for slot in binding.slots},
        constraints=found[-1][1].constraints,
    )


def is_held_by_removed(view: View, service: Service) -> bool:
    """Tell whether a service has to wait for a removed one's task that still has its volume."""
    return any(list_removed_holders(view, service))
