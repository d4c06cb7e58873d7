"""Gives the waiting tasks of a pass their addresses and their nodes. Pure.

A new task goes through the states NEW, PENDING and ASSIGNED within one pass. Each change of state
is checked, but only the last state is stored. With a transaction for each state, the delay and the
log would be three times as long. A task that cannot be placed stays PENDING, with the reason in its
status.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from operator import attrgetter

import msgspec

from manager.orchestrator.draft import PLACED_MAX, Draft
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.placement.preemption import is_waiting_for_others, preempt
from manager.orchestrator.plan import is_over
from manager.orchestrator.recovery.returns import Window, await_returns, select_waiting
from manager.orchestrator.replacing.giving_way import is_awaiting_way
from manager.orchestrator.replacing.handover import (
    can_prepare_beside,
    discount_predecessors,
    give_way,
    stop_predecessor,
)
from manager.orchestrator.replacing.serving import find_predecessor, is_preflight
from manager.orchestrator.volumes.affinity import home_of, stay
from manager.orchestrator.volumes.replicated import avoid_closed_node, follow_owner
from manager.orchestrator.waits.gates import find_task_wait, holds_placement
from manager.store.tasks.slots import is_wanted, slot_of
from manager.store.volumes.affinity import is_bound
from manager.store.volumes.replicated.rows import PLUGIN
from proto.errors import ConflictError, InvalidError, NotFoundError, ResourceExhaustedError
from proto.ids import NodeID, ServiceID
from proto.objects import (
    NetworkAddresses,
    Node,
    ServiceSpec,
    Task,
    WaitKind,
)
from proto.services.choices import is_packed
from proto.services.waits import Blocks, Wait, strip_node_counts
from proto.states import Actor, TaskState
from scheduler import (
    Decision,
    Needs,
    NodeChoice,
    Refusal,
    TaskGroup,
    Usage,
    confirm,
    needs_of,
    with_gpus,
)
from scheduler.filters import names_replicated_driver, needs_data_path

NO_PLUGIN_REJECTIONS = 1_000
"""As how many rejections it counts that a node cannot serve a route."""

REJECTION_SECONDS = 300.0
"""For how long the node that has rejected a task is the last choice for the next ones of its slot.
Source: swarmkit manager/scheduler/nodeinfo.go has the same period."""

AddressSource = Callable[[ServiceSpec, Task], tuple[NetworkAddresses, ...]]
"""Returns the addresses of a new task, in the order of its spec's networks.

Raises `ResourceExhaustedError` if a network is full, `NotFoundError` if it does not exist any more,
`ConflictError` if the address that a user has chosen for the task is still in use, and
`InvalidError` if there is none for the task's slot, as a service that scales itself can have more.
"""
_NO_ADDRESS = (ConflictError, InvalidError, NotFoundError, ResourceExhaustedError)


def no_addresses(spec: ServiceSpec, _task: Task) -> tuple[NetworkAddresses, ...]:
    """Return no addresses, for services that are on no network."""
    assert not spec.task.networks
    return ()


def place_tasks(
    draft: Draft, addresses: AddressSource, usage: Usage, window: Window | None
) -> None:
    """Allocate and schedule; `window` is the time in which further nodes are expected to return."""
    _allocate(draft, addresses, usage)
    _schedule(draft, draft.nodes, usage, window)


def _allocate(draft: Draft, addresses: AddressSource, usage: Usage) -> None:
    """Allocate the addresses of NEW tasks, which are then PENDING.

    A task for which no address is free stays NEW, with the reason in its status.
    """
    for task in draft.tasks():
        if task.status.state is not TaskState.NEW or not is_wanted(task):
            continue
        spec = draft.spec_of(task)
        old = find_predecessor(draft, task) if is_preflight(task) else None
        try:
            places = task.networks or (addresses(spec, task) if spec.task.networks else ())
        except _NO_ADDRESS as error:
            draft.is_short = True
            frees_address = old and draft.spec_of(old).task.networks == spec.task.networks
            if isinstance(error, ConflictError):
                _release_lost(draft, task)
                frees_address = old is not None
            if not frees_address or _stop_if_placeable(draft, task, usage):
                draft.explain(task, error.message, WaitKind.ADDRESS)
            continue
        if not old or can_prepare_beside(spec, places) or _stop_if_placeable(draft, task, usage):
            draft.connect(task, places)
            draft.advance(task, Actor.ALLOCATOR, TaskState.PENDING, "pending task scheduling")


def _stop_if_placeable(draft: Draft, task: Task, usage: Usage) -> bool:
    """Stop the predecessor of a task that cannot be prepared beside it, if a node fits the task."""
    start = draft.waits.start
    wait = find_task_wait(draft, task) or (
        start if start and holds_placement(start, task) else None
    )
    if wait is None:
        with usage.trial(), discount_predecessors(draft, [task], usage):
            group = _group_of(draft, task.spec_version, [task], usage)
            (decision,) = _decide(draft, group, [task], draft.nodes, usage)
        wait = _await_node(draft, decision, task) if isinstance(decision, Refusal) else None
    if wait is not None:
        draft.is_short = True
        draft.show_wait(task, wait)
    elif not draft.has_new_verdict:
        stop_predecessor(draft, task)
        return True
    return False


def _release_lost(draft: Draft, task: Task) -> None:
    """Take the addresses of tasks in the same slot whose nodes do not say when they end.

    The next pass gives them to the task that waits for them.
    """
    for other in draft.tasks():
        is_lost = not is_over(other) and other.node_id not in draft.nodes.answering
        if is_lost and slot_of(other) == slot_of(task) and any(p.addresses for p in other.networks):
            places = (NetworkAddresses(network_id=place.network_id) for place in other.networks)
            draft.connect(other, tuple(places))
            draft.is_partial = True


def _schedule(draft: Draft, nodes: Nodes, usage: Usage, window: Window | None) -> None:
    """Place the PENDING tasks that are wanted, sorted by slot, unless they have to wait."""
    pending = [t for t in draft.tasks() if t.status.state is TaskState.PENDING and is_wanted(t)]
    pending += draft.unplaced()
    if draft.service is not None and draft.service.spec.task.placement.max_replicas_per_node:
        pending = [task for task in pending if not is_awaiting_way(draft, task)]
    if pending and (wait := draft.waits.start) is not None:
        for task in filter(partial(holds_placement, wait), pending):
            draft.show_wait(task, wait)
        draft.wait(wait)
        pending = [task for task in pending if not holds_placement(wait, task)]
    if not pending:
        return
    waiting = _sort_waiting(draft, _keep_for_returns(draft, pending, window, usage))
    with usage.trial():
        # Tasks that this pass stops do not count when the others are spread over the nodes.
        for old, new in draft.changes():
            usage.apply(old, new)
        # The limit of replicas on a node counts both tasks of a slot.
        if not any(draft.state.specs[v].task.placement.max_replicas_per_node for v, _ in waiting):
            _discount_replaced(draft, usage)
        room = PLACED_MAX
        for (spec_version, _), tasks in sorted(waiting.items()):
            with discount_predecessors(draft, tasks, usage):
                room -= _place(draft, spec_version, tasks, nodes, usage, room)


def _keep_for_returns(
    draft: Draft, pending: list[Task], window: Window | None, usage: Usage
) -> list[Task]:
    """Let some tasks wait for the nodes that are expected to return; return the others."""
    if window is None or not (kept := select_waiting(draft, pending, window, usage)):
        return pending
    draft.is_short = True
    wait = await_returns(window)
    draft.wait(wait)
    _explain_many(draft, kept, wait)
    task_ids = {task.id for task in kept}
    return [task for task in pending if task.id not in task_ids]


def _sort_waiting(draft: Draft, pending: list[Task]) -> dict[tuple[int, str], list[Task]]:
    """Group the tasks that are alike, without those that wait for a gate or their volumes."""
    waiting: dict[tuple[int, str], list[Task]] = {}
    for task in sorted(pending, key=attrgetter("slot", "node_id", "created_at", "id")):
        if wait := find_task_wait(draft, task):
            draft.show_wait(task, wait)
            continue
        # A task that is moved to one node is decided on alone, since the others are not like it.
        # Those with data on the same node are alike.
        own = task.id if (task.slot and task.node_id) or task.has_claim else task.home
        if is_preflight(task) and _takes_room(draft.spec_of(task)):
            own = task.id  # It may count on what its own predecessor frees, and no other's.
        waiting.setdefault((task.spec_version, own), []).append(task)
    return waiting


def _takes_room(spec: ServiceSpec) -> bool:
    return needs_of(spec) != Needs() or bool(spec.task.placement.max_replicas_per_node)


def _discount_replaced(draft: Draft, usage: Usage) -> None:
    """Count tasks that run only until their successors do for their node, not for their service.

    Otherwise a start-first update can gather the replicas on one node.
    """
    for tasks in draft.slots().values():
        for old in [task for task in tasks if is_wanted(task)][:-1]:
            usage.apply(old, msgspec.structs.replace(old, service_id=ServiceID("")))


def _place(  # noqa: PLR0917 -- all that a decision depends on
    draft: Draft, spec_version: int, tasks: list[Task], nodes: Nodes, usage: Usage, room: int
) -> int:
    """Place tasks of one spec version, at most `room`; return how many were placed."""
    chosen = tasks if draft.rules.is_bound_to_nodes else tasks[:room]
    if chosen and chosen[0].has_claim:
        return _place_claiming(draft, chosen[0], nodes, usage)
    placed = 0
    wait = None
    refused = []
    by_id = {task.id: task for task in chosen}
    group = _group_of(draft, spec_version, chosen, usage)
    for decision in _decide(draft, group, chosen, nodes, usage):
        task = by_id[decision.task_id]
        match decision:
            case NodeChoice():
                placed += 1
                draft.open(slot_of(task))
                # The tasks of the next spec version must see which resources this one has taken.
                given = draft.assign(task, decision.node_id, decision.generic)
                usage.apply(task, given)
            case Refusal():
                wait = _await_node(draft, decision, task)
                draft.is_short = True
                draft.show_wait(task, wait)
                give_way(draft, task, group, usage)
                refused.append(task)
    others = tasks[len(chosen) :]
    if wait is not None:
        # The other tasks are alike, so there is no room for them either.
        _explain_many(draft, others, wait)
    elif others:
        draft.is_partial = True
    if refused:
        home = _home_of(draft, group, refused[0])
        only = home.id if home and is_bound(group.spec) else ""
        if (pin := draft.get_pin(spec_version)) is None or not pin.closed:
            preempt(draft, group, refused, usage, home=(pin and pin.node_id) or only)
    return placed


def _place_claiming(draft: Draft, task: Task, nodes: Nodes, usage: Usage) -> int:
    """Place a task on the node where others were stopped for it; return 1 if that has room now."""
    group = _group_of(draft, task.spec_version, [task], usage)
    usage.apply(task, None)
    (decision,) = confirm(group, [task.node_id], nodes.by_id, usage)
    match decision:
        case NodeChoice():
            draft.open(slot_of(task))
            usage.apply(None, draft.assign(task, decision.node_id, decision.generic))
            return 1
        case Refusal():
            usage.apply(None, task)
            draft.is_short = True
            if not is_waiting_for_others(draft, task):
                draft.explain(task, decision.reason, decision.kind)
                draft.give_up_claim(task)
                draft.is_partial = True
            return 0


def _await_node(draft: Draft, refusal: Refusal, task: Task) -> Wait:
    reason, spec = refusal.reason, draft.spec_of(task)
    if any(mount.type == "bind" for mount in spec.task.container.mounts):
        from manager.store.volumes.paths import describe_lost_paths  # noqa: PLC0415 -- only then
        from proto.volumes.hostpaths import describe_tie  # noqa: PLC0415 -- only then

        view = draft.context.view
        lost = "" if view is None else describe_lost_paths(view, spec)
        reason = lost or reason + describe_tie(spec)
    return Wait(refusal.kind, Blocks.PLACE, reason)


def _explain_many(draft: Draft, tasks: list[Task], wait: Wait) -> None:
    """Give a reason to the tasks beyond the first hundreds, unless only its numbers are new.

    Otherwise thousands of rows would be written whenever a node comes or goes.
    """
    words = strip_node_counts(wait.reason)
    told = {text: strip_node_counts(text) == words for text in {task.status.err for task in tasks}}
    others = [task for task in tasks if not told[task.status.err]]
    for task in others[:PLACED_MAX]:
        draft.show_wait(task, wait)
    draft.is_partial |= len(others) > PLACED_MAX


def _decide(
    draft: Draft, group: TaskGroup, tasks: list[Task], nodes: Nodes, usage: Usage
) -> Iterator[Decision]:
    """Yield the decisions; each is to be counted in `usage` before the next is asked for."""
    pin = draft.get_pin(tasks[0].spec_version) if tasks else None
    if pin is not None and pin.node_id:
        yield from follow_owner(pin, group, tasks, nodes.by_id, usage)
        return
    for decision in _decide_freely(draft, group, tasks, nodes, usage):
        yield decision if pin is None else avoid_closed_node(pin, decision)


def _decide_freely(
    draft: Draft, group: TaskGroup, tasks: list[Task], nodes: Nodes, usage: Usage
) -> Iterator[Decision]:
    stayed = set()
    pin = draft.get_pin(tasks[0].spec_version) if tasks else None
    is_carried = pin is not None and pin.names and not pin.has_local
    home = _home_of(draft, group, tasks[0]) if tasks and not is_carried else None
    for decision in stay(group, tasks, home, usage) if home is not None else ():
        stayed.add(decision.task_id)
        yield decision
    others = [task for task in tasks if task.id not in stayed]
    if others and draft.context.view is not None and group.service_id in nodes.task_memory:
        from manager.orchestrator.recovery import memory  # noqa: PLC0415 -- only with large tasks

        if any(memory.is_evacuated(draft, task) for task in others):
            yield from memory.place_by_memory(draft, draft.context.view, group, others, usage)
            return
    if others:
        group = msgspec.structs.replace(group, task_ids=tuple(task.id for task in others))
        yield from draft.rules.place(group, others, nodes, usage)


def _home_of(draft: Draft, group: TaskGroup, task: Task) -> Node | None:
    assert draft.service is not None
    return home_of(group.spec, task, draft.nodes.by_id, draft.service.homing)


def _group_of(draft: Draft, spec_version: int, tasks: list[Task], usage: Usage) -> TaskGroup:
    spec = draft.state.specs[spec_version]
    rejections = _rejections(draft, spec_version, tasks, usage)
    if draft.context.pin is None and names_replicated_driver(spec.task):
        # The driver is a plugin then, and the scheduler's filter cannot tell.
        lacking = (n.id for n in draft.nodes.all if PLUGIN not in n.description.engine.plugins)
        rejections.update(dict.fromkeys(lacking, NO_PLUGIN_REJECTIONS))
    labels, former_nodes = _labels_of(draft, spec), _list_former_nodes(draft, spec_version, tasks)
    is_reached = needs_data_path(msgspec.structs.replace(spec, labels=labels))
    if is_reached:
        rejections.update(former_nodes)
    group = TaskGroup(
        service_id=ServiceID(draft.state.service_id),
        spec=with_gpus(spec.task),
        task_ids=tuple(task.id for task in tasks),
        host_ports=needs_of(spec).host_ports,
        rejections=rejections,
        is_packed=is_packed(labels, draft.cluster_labels),
        needs_data_path=is_reached,
        former_nodes=former_nodes,
    )
    if draft.volumes is None or not tasks or tasks[0].home:
        return group
    from manager.orchestrator.volumes.local import count_drawbacks  # noqa: PLC0415 -- only with volumes

    drawbacks = count_drawbacks(draft, group, tasks, usage)
    return msgspec.structs.replace(group, rejections=rejections + drawbacks)


def _list_former_nodes(draft: Draft, spec_version: int, tasks: list[Task]) -> frozenset[NodeID]:
    """Return the unreachable nodes on which these slots had a task of this version last.

    They are the last choice. Without them, a crash would end a site that its own proxy serves.
    """
    if not draft.nodes.unreachable:
        return frozenset()
    placed = (
        [row for row in draft.former(slot_of(task)) if row.status.running_at] for task in tasks
    )
    last = (rows[-1] for rows in placed if rows and rows[-1].spec_version == spec_version)
    return draft.nodes.unreachable.intersection(row.node_id for row in last)


def _labels_of(draft: Draft, spec: ServiceSpec) -> Mapping[str, str]:
    return spec.labels if draft.service is None else draft.service.spec.labels


def _rejections(
    draft: Draft, spec_version: int, tasks: list[Task], usage: Usage
) -> Counter[NodeID]:
    """Count how often nodes have lately rejected the former tasks of these tasks' slots.

    Nodes on which tasks of this version keep failing, of any slot, count as well.
    """
    if draft.rules.is_bound_to_nodes:
        return Counter()  # These tasks have no choice.
    since = draft.now - REJECTION_SECONDS
    service_id = ServiceID(draft.state.service_id)
    return Counter(usage.failures.bad_nodes(service_id, spec_version, draft.now)) + Counter(
        former.node_id
        for task in tasks
        for former in draft.former(slot_of(task))
        if former.status.state is TaskState.REJECTED and former.status.timestamp > since
    )
