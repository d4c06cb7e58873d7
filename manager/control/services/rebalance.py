"""Plans which tasks a rebalancing moves, and begins it. Pure.

The plan is what the orchestrator will do as long as nothing else changes: both ask
`scheduler.next_move`. Stored is only how many tasks of each service may move, so that the moves fit
the cluster at the time when they are made.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence

import msgspec

from manager.store import Transaction, View
from manager.store.tasks.occupancy import usage_in
from manager.store.tasks.spec_versions import is_up_to_date
from proto.errors import PreconditionError
from proto.objects import Rebalance, Service, Task
from proto.states import TaskState
from scheduler import Fleet, Move, Usage, binding_of, group_of, moved, next_move


class PlannedMove(msgspec.Struct, frozen=True):
    """A task that a rebalancing moves, with its service."""

    service: Service
    move: Move


def obstacle_of(view: View | Transaction, service: Service) -> str:
    """Return why a service cannot be rebalanced now; "" if it can."""
    status = service.update_status
    if status is not None and (status.state.is_active or status.state.is_paused):
        return "it is being updated"
    return binding_of(service.spec, view.cluster.spec.labels if view.cluster else {})


def refuse_bound(view: View, service: Service) -> None:
    """Refuse to rebalance a service whose tasks have to stay where they are.

    Raises:
        PreconditionError: the message has the reason.
    """
    obstacle = obstacle_of(view, service)
    if obstacle:
        raise PreconditionError(f"service {service.spec.name} cannot be rebalanced: {obstacle}")


def planned(
    view: View, services: Sequence[Service], *, moves_max: int, checkpoint: Callable[[], None]
) -> list[PlannedMove]:
    """Return the moves that make the cluster even, in turns over the services.

    This counts all tasks, so call it from a thread.

    Args:
        view: the state of the cluster.
        services: the services whose tasks may move.
        moves_max: how many moves there are at most.
        checkpoint: is called again and again, for the breaks of the thread.
    """
    usage = usage_in(view, checkpoint)
    fleet = Fleet(sorted(view.nodes, key=lambda node: node.id))
    moves: list[PlannedMove] = []
    with usage.trial():
        turns = deque(
            (one, _moves(view, one, fleet, usage)) for one in services if not obstacle_of(view, one)
        )
        while turns and len(moves) < moves_max:
            checkpoint()
            service, rest = turns.popleft()
            move = next(rest, None)
            if move is not None:
                moves.append(PlannedMove(service, move))
                turns.append((service, rest))
    return moves


def _moves(view: View, service: Service, fleet: Fleet, usage: Usage) -> Iterator[Move]:
    """Find one move after the other, each counted in the usage before the next."""
    group = group_of(service)
    movable = {task.id: task for task in _movable(view, service)}
    while (move := next_move(group, fleet, usage, movable.values())) is not None:
        usage.apply(move.task, moved(move))
        del movable[move.task.id]
        yield move


def _movable(view: View, service: Service) -> Iterator[Task]:
    for task in view.tasks.find("service_id", service.id):
        is_running = task.status.state is TaskState.RUNNING
        if is_running and task.desired_state is TaskState.RUNNING and is_up_to_date(view, task):
            yield task


def begun(service: Service, *, moves: int) -> Service:
    """Return a service that is rebalanced from now on by at most so many moves."""
    return msgspec.structs.replace(service, rebalance=Rebalance(moves_left=moves))
