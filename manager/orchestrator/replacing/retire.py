"""Gives up tasks that have ended or that may not stay on their node.

A task that is given up gets the desired state SHUTDOWN, and its slot may get another task. Given up
are

* tasks that have ended;
* tasks whose volumes are moved, restored or on another node (`pins`);
* tasks on a node that is DOWN, drained, shutting down or removed, unless `moving` lets them run on,
  or they wait for their turn after an outage (`recovery`).
  Their state stays the last one that the node has reported. After the removal of a node there will
  be no other report, so its tasks are ORPHANED;
* tasks on an active node that does not meet their constraints any more. Tasks on a paused node
  stay. SwarmKit marks such a task as REJECTED at once (manager/orchestrator/constraintenforcer);
  here its node reports how it ended, and the next task of the slot waits for that. A task
  without data runs until its successor does (`evicting`).
"""

from __future__ import annotations

from manager.orchestrator.draft import Draft
from manager.orchestrator.replacing.evicting import await_successor
from manager.orchestrator.replacing.moving import may_leave_late
from manager.orchestrator.replacing.procedure import (
    choose_eviction_reason,
)
from manager.orchestrator.rollout import is_dirty
from manager.orchestrator.volumes.replicated import awaits_volume, must_leave
from manager.store.tasks.slots import is_wanted, number_of, slot_of
from proto.objects import (
    Node,
    NodeAvailability,
    StopReason,
    Task,
    TaskSpec,
)
from proto.states import TRANSITIONS, Actor, TaskState
from scheduler import has_eligible

NODE_REMOVED = "the node was removed from the cluster"

_ORPHANABLE = frozenset(old for old, _ in TRANSITIONS[Actor.LEADER])


def orphan(draft: Draft) -> None:
    """Mark the tasks of removed nodes as ORPHANED."""
    for task in draft.tasks():
        if task.status.state in _ORPHANABLE and task.node_id not in draft.nodes.by_id:
            draft.advance(task, Actor.LEADER, TaskState.ORPHANED, NODE_REMOVED)


def retire(draft: Draft) -> None:
    """Give up all tasks that have ended or may not stay on their node."""
    constraints = _Constraints(draft)
    evicted = []
    for task in filter(is_wanted, draft.tasks()):
        if task.status.state.is_terminal:
            draft.stop(task, StopReason.ENDED)
        elif not task.node_id:
            continue
        elif must_leave(pin := draft.get_pin(task.spec_version), task):
            draft.stop(task, StopReason.VOLUME)
        elif draft.is_undelivered(task):
            draft.stop(task, StopReason.NODE_UNAVAILABLE)
        elif awaits_volume(pin, task) or task.id in draft.context.queued:
            continue
        elif task.node_id not in draft.nodes.keeping and not may_leave_late(draft, task):
            draft.stop(task, StopReason.NODE_UNAVAILABLE)
        elif constraints.are_broken(task):
            evicted.append(task)
    if evicted:
        _evict(draft, evicted)


def _evict(draft: Draft, tasks: list[Task]) -> None:
    assert draft.service is not None
    has_node = has_eligible(draft.service.spec.task, draft.nodes.all)
    for task in sorted(tasks, key=lambda task: (slot_of(task), -number_of(task), task.id)):
        if not (has_node and await_successor(draft, task)):
            draft.stop(task, choose_eviction_reason(draft, task))


class _Constraints:
    """Checks the constraints of tasks, once for each pair of spec version and node."""

    def __init__(self, draft: Draft) -> None:
        assert draft.service is not None
        self._draft = draft
        self._service = draft.service
        self._are_broken: dict[tuple[int, str], bool] = {}

    def are_broken(self, task: Task) -> bool:
        """Tell whether a task may not stay on its node because of its constraints.

        A replicated service's task that must be replaced anyway is held to the constraints of the
        spec that it was created from, since the updater replaces it at the pace of the update's
        settings. A global service's task is always held to the present constraints and platforms.
        """
        version = self._service.spec_version
        if self._draft.rules.awaits_updater and is_dirty(self._draft, task):
            version = task.spec_version
        key = (version, task.node_id)
        answer = self._are_broken.get(key)
        if answer is None:
            is_present = version == self._service.spec_version
            spec = self._service.spec if is_present else self._draft.state.specs[version]
            node = self._draft.nodes.by_id[task.node_id]
            answer = self._are_broken[key] = self._is_broken(spec.task, node)
        return answer

    def _is_broken(self, spec: TaskSpec, node: Node) -> bool:
        if node.spec.availability is NodeAvailability.PAUSE:
            return False
        return not self._draft.rules.may_stay(spec, node)
