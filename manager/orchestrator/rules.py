"""The rules of a service's mode about single tasks and slots, by which the rest of a pass goes.

The modes themselves are in `modes/`; each also decides which slots a service has.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from manager.orchestrator.nodes import Nodes
from manager.store.tasks.slots import Slot
from proto.objects import Node, Task, TaskSpec
from scheduler import Decision, TaskGroup, Usage


class ModeRules(Protocol):
    """The rules of one mode."""

    @property
    def is_bound_to_nodes(self) -> bool:
        """Whether each slot belongs to a node.

        If so, a change of any node may create or end a slot, and a task has its node before it is
        placed. If not, any node will do for any task. Then all waiting tasks of one spec version
        are alike: if there is no room for one of them, there is none for the others.
        """

    @property
    def awaits_updater(self) -> bool:
        """Whether a task with an older spec may stay where that spec allows it, until an update.

        If not, the task is stopped as soon as the present spec's placement excludes its node.
        """

    @property
    def is_job(self) -> bool:
        """Whether tasks run until they complete, and all anew when the spec changes."""

    @property
    def may_stay(self) -> Callable[[TaskSpec, Node], bool]:
        """The rule that says whether a task may stay on a node whose properties have changed."""

    def is_replaceable(self, slot: Slot, nodes: Nodes) -> bool:
        """Tell whether the next task of a slot could be placed now."""

    def place(
        self, group: TaskGroup, tasks: Sequence[Task], nodes: Nodes, usage: Usage
    ) -> list[Decision]:
        """Return the scheduler's decision for each waiting task of a group."""
