"""Lets clients wait for tasks on nodes that their user may not see.

Docker's client and ours count a task only if `/nodes` lists its node as up, or if it has no node.
So the list of tasks that clients wait on leaves out a hidden node that is up. That cannot work for
global services, whose tasks are told apart by their nodes, nor for a node that is down. For these,
`/nodes` has an outline: the node's ID, which the task shows anyway, and its state.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

import msgspec

from proto.ids import NodeID
from proto.objects import Node, NodeState, Task
from proto.states import TaskState

if TYPE_CHECKING:
    from manager.control import Control


def omit_hidden_nodes(tasks: Iterable[Task], hidden: Iterable[Node]) -> list[Task]:
    """Return the tasks, without the node of each replica that is on a hidden node which is up."""
    up = {node.id for node in hidden if node.status.state is not NodeState.DOWN}
    return [
        msgspec.structs.replace(task, node_id=NodeID(""))
        if task.slot and task.node_id in up
        else task
        for task in tasks
    ]


def replace_hidden_names(text: str, hidden: Iterable[Node]) -> str:
    """Return a manager's message with the IDs of hidden nodes for their names.

    The commands in it still work. A user who could choose the text could guess names with this.
    """
    ids = {node.name: node.id for node in hidden}
    return re.sub(
        r"(?:(?<=node )|(?<=--from )|(?<= on ))[\w.-]*\w", lambda m: ids.get(m[0], m[0]), text
    )


def outline_nodes(
    control: Control, hidden: Iterable[Node], shows: Callable[[Task], bool]
) -> list[dict[str, Any]]:
    """Return the outlines that a caller needs, who sees the tasks that pass `shows`."""
    outlines = []
    for node in hidden:
        is_down = node.status.state is NodeState.DOWN
        if any(_is_awaited(t, is_down=is_down) and shows(t) for t in control.tasks.on(node.id)):
            outlines.append(
                {
                    "ID": node.id,
                    "Spec": {"Labels": {}},
                    "Description": {"Hostname": node.id},
                    "Status": {"State": "down" if is_down else "ready"},
                }
            )
    return outlines


def _is_awaited(task: Task, *, is_down: bool) -> bool:
    if is_down:
        return not task.status.state.is_terminal
    # The task of a global job counts when it has completed.
    is_current = task.desired_state <= TaskState.RUNNING or task.status.state is TaskState.COMPLETE
    return not task.slot and is_current
