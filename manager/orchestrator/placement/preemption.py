"""Lets important services take the room of less important ones, if the cluster allows that. Pure.

A task for which no node has room *claims* that of tasks whose services have a lower priority. These
are stopped, with the reason in their status, and start again wherever there is room. Until they
have ended, the task waits on its node, and nobody else gets what becomes free there.

What keeps tasks from driving each other to and fro:

* A task gives way to higher priorities only.
* A task whose predecessors have failed takes nothing from others until it has waited for a time
  that grows with their number. Otherwise it could never show that the cause is gone.
* Nor does a task that would only run beside another of its slot during an update.
* While tasks are ending that leave enough room, nobody else is stopped.

Previews give way in any cluster, also to tasks that have failed or that overlap during an update.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from manager.orchestrator.draft import Draft
from manager.store.tasks.slots import is_wanted, slot_of
from proto.ids import NodeID
from proto.objects import Node, Task, WaitKind, ownership_of
from proto.parsing.names import task_name
from proto.services.choices import PRIORITY
from proto.services.waits import Awaited, Blocks, make_wait
from proto.states import TaskState
from proto.system.backoff import compute_pause
from scheduler import (
    RESIDENTS_MAX,
    Eviction,
    EvictionSearch,
    TaskGroup,
    Usage,
    find_evictions,
)
from scheduler.eviction import PREVIEW_PRIORITY, rank_among

CLAIMS_MAX = 20
"""How many tasks of a service get the room of others in one pass."""

TURN_SECONDS = 30.0
"""After this time a search that was too long for one pass begins at another node or task."""

_FAILED_WAIT_SECONDS, _FAILED_WAIT_SECONDS_MAX = 60.0, 3600.0

_STRIDE = 7919
_NAMES_SHOWN = 3

_FOREIGN = "a task of another collection"


def preempt(
    draft: Draft,
    group: TaskGroup,
    tasks: Sequence[Task],
    usage: Usage,
    *,
    home: str = "",
) -> None:
    """Make room for tasks that no node can take.

    Args:
        draft: the service's tasks.
        group: the waiting tasks to which these belong.
        tasks: the tasks.
        usage: what is taken of the nodes, in a trial.
        home: the only node for all of them; "" if any will do.
    """
    if draft.context.residents is None or draft.service is None:
        return
    if rank_among(draft.context.residents, draft.service.spec) == PREVIEW_PRIORITY:
        return
    waiting = [task for task in tasks if not (task.has_claim or task.moved_from)]
    urgent = [task for task in waiting if _may_claim(draft, task)] or waiting
    if not urgent:
        return
    if home or urgent[0].node_id:
        _preempt_on_own_nodes(draft, group, urgent, usage, home)
        return
    search = _search(draft, group, usage, draft.nodes.fleet.suitable(group.spec).nodes, urgent[0])
    claims = 0
    for task, eviction in zip(urgent[:CLAIMS_MAX], search.evictions, strict=False):
        claims += _claim(draft, task, eviction, usage)
    draft.is_partial = draft.is_partial or (claims > 0 and len(urgent) > CLAIMS_MAX)
    if not search.is_complete and not search.evictions:
        _look_again(draft)


def _preempt_on_own_nodes(
    draft: Draft, group: TaskGroup, urgent: list[Task], usage: Usage, home: str
) -> None:
    """Make room for tasks that can only be on one node each."""
    suitable = draft.nodes.fleet.suitable(group.spec).nodes
    first = _turn(draft) * _STRIDE % len(urgent)
    seen = claims = 0
    for task in urgent[first:] + urgent[:first]:
        node_id = NodeID(task.node_id or home)
        if node_id not in suitable:
            continue
        if claims >= CLAIMS_MAX:
            draft.is_partial = True
            return
        if seen >= RESIDENTS_MAX:
            _look_again(draft)
            return
        # Each search has to see what the claims before it have taken.
        search = _search(draft, group, usage, {node_id: suitable[node_id]}, task)
        seen += search.seen
        claims += sum(_claim(draft, task, one, usage) for one in search.evictions)


def _turn(draft: Draft) -> int:
    return int(draft.now / TURN_SECONDS)


def _look_again(draft: Draft) -> None:
    draft.wake((_turn(draft) + 1) * TURN_SECONDS)


def _may_claim(draft: Draft, task: Task) -> bool:
    """Tell whether a task may take the room of others than previews."""
    if task.attempts is not None and task.attempts.failures:
        wait = compute_pause(
            task.attempts.failures - 1, _FAILED_WAIT_SECONDS, _FAILED_WAIT_SECONDS_MAX
        )
        if draft.now < (due := draft.times.begin(task.created_at) + wait):
            draft.wake(due)
            return False
    rows = draft.rows(slot_of(task))
    return not any(is_wanted(t) and t.status.state is TaskState.RUNNING for t in rows)


def _search(
    draft: Draft, group: TaskGroup, usage: Usage, suitable: Mapping[NodeID, Node], task: Task
) -> EvictionSearch:
    assert draft.service is not None
    priority = PRIORITY.of(draft.service.spec.labels) if _may_claim(draft, task) else PRIORITY.least
    nodes = list(suitable.values())
    first = _turn(draft) * _STRIDE % max(len(nodes), 1)
    return find_evictions(
        group,
        nodes[first:] + nodes[:first],
        usage,
        draft.present_residents,
        priority=priority,
    )


def _claim(draft: Draft, task: Task, eviction: Eviction, usage: Usage) -> bool:
    """Stop tasks of a node, and let one wait there for their end; return whether any had to."""
    assert draft.service is not None
    if not eviction.victims:
        return False
    draft.open(slot_of(task))
    priority = PRIORITY.of(draft.service.spec.labels)
    name = task_name(draft.service.spec.name, task.slot, task.node_id)
    own = ownership_of(draft.service.spec.task).collection
    for victim in eviction.victims:
        by = name if victim.collection == own else _FOREIGN
        reason = (
            f"preempted by {by}, whose service has priority {priority}; this service has "
            f"priority {victim.priority}"
        )
        if victim.priority == PREVIEW_PRIORITY:
            reason = f"preempted by {by}: previews give way to production"
        usage.apply(victim.task, draft.evict(victim, reason))
    node = Awaited("node", eviction.node_id, draft.nodes.by_id[eviction.node_id].name)
    names = _listed(
        [victim.name if victim.collection == own else _FOREIGN for victim in eviction.victims]
    )
    wait = make_wait(WaitKind.PREEMPTION, Blocks.PLACE, node, detail=names)
    draft.explain(task, wait.reason, wait.kind)
    usage.apply(None, draft.claim(task, eviction.node_id))
    return True


def _listed(names: Sequence[str]) -> str:
    others = len(names) - _NAMES_SHOWN
    shown = ", ".join(names[:_NAMES_SHOWN])
    return f"{shown} and {others} more" if others > 0 else shown


def is_waiting_for_others(draft: Draft, task: Task) -> bool:
    """Tell whether a task with a claim has to go on waiting for the end of others on its node."""
    return task.node_id in draft.nodes.taking and any(
        one.is_leaving for one in draft.present_residents(task.node_id)
    )
