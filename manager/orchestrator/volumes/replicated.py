"""Keeps tasks on the owner of their replicated volumes, and off a node whose volumes move. Pure.

`manager.store.volumes.replicated.rows.find_pin` says what the volumes of a service demand.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from manager.orchestrator.plan import ServiceState
from manager.store import View
from manager.store.database_changes import list_concerned
from manager.store.volumes.replicated.rows import VolumePin, find_pin, list_mounted, list_users
from proto.ids import NodeID, ServiceID
from proto.objects import (
    DatabaseUpgrade,
    Node,
    PasswordChange,
    ReplicatedVolume,
    Task,
    VolumeOperation,
    WaitKind,
)
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.waits import Blocks, await_volume, make_wait
from scheduler import (
    Decision,
    NodeChoice,
    Refusal,
    TaskGroup,
    Usage,
    confirm,
    eligible,
    obstacle_on,
)
from scheduler.filters import may_use_node


def find_former_pins(view: View, state: ServiceState) -> dict[int, VolumePin | None]:
    """Return the pins of versions with other replicated volumes, during an unfinished update."""
    service = state.service
    if service is None or not len(view.table(ReplicatedVolume)):
        return {}
    if service.update_status is not None and service.update_status.completed_at:
        return {}
    present = list_mounted(view, service.spec.task)
    return {
        version: find_pin(view, msgspec.structs.replace(service, spec=spec))
        for version, spec in state.specs.items()
        if list_mounted(view, spec.task) != present
    }


def must_leave(pin: VolumePin | None, task: Task) -> bool:
    """Tell whether a task has to stop, because of its volumes."""
    if pin is None:
        return False
    return task.node_id == pin.closed or pin.node_id not in {"", task.node_id}


def awaits_volume(pin: VolumePin | None, task: Task) -> bool:
    """Tell whether a task runs on, wherever its node fits, until its volumes were sent ahead."""
    return pin is not None and pin.is_leaving and task.node_id == pin.node_id


def follow_owner(
    pin: VolumePin,
    group: TaskGroup,
    tasks: Sequence[Task],
    nodes: Mapping[NodeID, Node],
    usage: Usage,
) -> Iterator[Decision]:
    """Yield a decision for each task: it goes to the owner, or waits for it."""
    owner, volumes = nodes[pin.node_id], ", ".join(pin.names)
    if pin.ignores_drain:
        from manager.store.interruptions import successors  # noqa: PLC0415 -- only with volumes

        owner = successors.ignore_drain(owner)
    # The service's author may not be allowed to see that node.
    name = owner.name if may_use_node(group.spec, owner) else owner.id
    for task in tasks:
        alone = msgspec.structs.replace(group, task_ids=(task.id,))
        (decision,) = confirm(alone, [owner.id], {owner.id: owner}, usage)
        if pin.has_local and task.home in nodes and task.home != owner.id:
            reason = "its local volumes are on another node"
        elif isinstance(decision, Refusal):
            reason = obstacle_on(group, owner, usage)
        else:
            yield decision
            continue
        yield Refusal(
            task.id, f"no suitable node (its volume {volumes} is on node {name}: {reason})"
        )


def avoid_closed_node(pin: VolumePin, decision: Decision) -> Decision:
    """Let a task wait that would start on a node whose volumes are being moved."""
    if isinstance(decision, NodeChoice) and decision.node_id == pin.closed:
        wait = make_wait(WaitKind.VOLUME_MOVE, Blocks.PLACE, *map(await_volume, pin.names))
        return Refusal(decision.task_id, wait.reason, wait.kind)
    return decision


def list_affected(
    view: View, row: ReplicatedVolume | VolumeOperation | DatabaseUpgrade | PasswordChange
) -> list[ServiceID]:
    """Return the services whose pin or wait a change of a row may have changed."""
    if isinstance(row, DatabaseUpgrade | PasswordChange):
        return list_concerned(view, row)
    if isinstance(row, VolumeOperation):
        return sorted({user.service_id for user in row.users})
    users = list_users(view, row.name)
    stacks = {user.spec.labels.get(NAMESPACE_LABEL, "") for user in users} - {""}
    others = (service for stack in stacks for service in view.services.find("stack", stack))
    return sorted({service.id for service in (*users, *others)})


def foresee_pin(view: View, service_id: ServiceID) -> VolumePin | None:
    """Return the pin for a simulation, in which snapshots and moves take no time."""
    service = view.services.get(service_id)
    pin = None if service is None else find_pin(view, service)
    owner = None if pin is None else view.nodes.get(pin.node_id)
    if service is None or pin is None or owner is None:
        return None
    if pin.is_leaving and not eligible(service.spec.task, [owner]):
        return VolumePin(names=pin.names)
    return VolumePin(names=pin.names, node_id=owner.id, has_local=pin.has_local)
