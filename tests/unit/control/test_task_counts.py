"""Remembered counts of tasks are never out of date."""

import pytest
from msgspec.structs import replace

from manager.control.services.task_counts import TaskCounts
from manager.control.specs.service_changes import status_of
from manager.store.tables import View
from manager.store.transaction import Transaction
from proto.objects import (
    Node,
    NodeState,
    NodeStatus,
    ReplicatedMode,
    Service,
    ServiceSpec,
    Task,
    TaskStatus,
)
from proto.states import TaskState

SPEC = ServiceSpec(name="web", mode=ReplicatedMode(replicas=1))
SCALED = replace(SPEC, mode=ReplicatedMode(replicas=2))


@pytest.mark.parametrize(
    "change",
    [
        lambda tx: tx.delete(Task, "t"),
        lambda tx: tx.update(replace(tx.nodes.get("n"), status=NodeStatus(state=NodeState.DOWN))),
        lambda tx: tx.update(replace(tx.services.get("s"), spec=SCALED)),
    ],
    ids=["task", "node", "service"],
)
def test_tasks_are_counted_again_after_a_change(change):
    """Until then the same result is returned."""
    tx, counts, state = Transaction(View.empty(), 1.0), TaskCounts(), TaskState.RUNNING
    tx.create(Node(id="n"))
    tx.create(Service(id="s", spec=SPEC))
    tx.create(
        Task(
            id="t",
            service_id="s",
            spec_version=1,
            node_id="n",
            desired_state=state,
            status=TaskStatus(state=state),
        )
    )
    view = tx.to_view()
    before = counts.count(view, view.services.get("s"))
    assert counts.count(view, view.services.get("s")) is before

    tx = Transaction(view, 2.0)
    change(tx)
    view = tx.to_view()
    service = view.services.get("s")
    assert counts.count(view, service) == status_of(view, service) != before
