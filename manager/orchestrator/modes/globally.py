"""The strategy for global services, which have one task on each eligible node.

This module creates tasks, and removes them only when a user stops the service: `retire` has already
dealt with tasks on nodes that are down or drained, or that the constraints exclude. A node that is
paused or has lost its connection keeps its task; if the task ends there, the node gets another when
it accepts tasks again.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import msgspec

from manager.orchestrator.draft import Draft
from manager.orchestrator.nodes import Nodes
from manager.orchestrator.replacing.serving import choose_first_version
from manager.orchestrator.replacing.slots import sort_slots, succeed
from manager.store.tasks.slots import Slot
from proto.objects import StopReason, Task
from proto.services.choices import is_stopped
from proto.states import TaskState
from scheduler import Decision, TaskGroup, Usage, confirm, eligible, suits


class Global(msgspec.Struct, frozen=True):
    """One task on each eligible node."""

    is_bound_to_nodes = True
    awaits_updater = False
    is_job = False
    # A global service has tasks only where new ones would be placed, so the platform counts too.
    may_stay = staticmethod(suits)

    @staticmethod
    def fill(draft: Draft) -> None:
        """Create a task for each eligible node that has none; stop all if a user wants that."""
        assert draft.service is not None
        if not is_stopped(draft.service.spec.labels):
            Global.fill_but(draft, frozenset())
            return
        for slot in (*draft.slots(), *draft.closed.quiet, *draft.closed.stale):
            for task in draft.open(slot):
                draft.stop(task, StopReason.SCALED_DOWN)

    @staticmethod
    def fill_but(draft: Draft, finished: Collection[Slot]) -> None:
        """Create a task for each eligible node that has none, unless its slot is finished."""
        assert draft.service is not None
        vacant = sort_slots(draft).vacant
        for node_id in eligible(draft.service.spec.task, draft.nodes.all):
            slot = (0, node_id)
            if slot in finished:
                continue
            if slot in vacant:
                succeed(draft, slot, vacant[slot])
            elif not draft.has_slot(slot) and draft.has_room():
                # `release` starts it, since a task that is being removed may still run on the node.
                draft.create(
                    slot, desired=TaskState.READY, spec_version=choose_first_version(draft)
                )

    @staticmethod
    def is_replaceable(slot: Slot, nodes: Nodes) -> bool:
        """Tell whether the slot's node accepts tasks now, since the next one has to go there."""
        return slot[1] in nodes.taking

    @staticmethod
    def place(
        group: TaskGroup, tasks: Sequence[Task], nodes: Nodes, usage: Usage
    ) -> list[Decision]:
        """Decide for each task whether its node has room for it."""
        return confirm(group, [task.node_id for task in tasks], nodes.by_id, usage)
