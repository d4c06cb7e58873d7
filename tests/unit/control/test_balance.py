"""Rebalancing by the control API: what it says beforehand is what the orchestrator then does."""

from __future__ import annotations

import msgspec
import pytest

from manager.control import Control
from manager.store import Store
from proto.errors import InvalidError, PreconditionError
from proto.ids import NodeID, TaskID
from proto.objects import (
    GlobalMode,
    NodeSpec,
    Rebalance,
    ReplicatedMode,
    ServiceSpec,
    Task,
    TaskStatus,
    UpdateState,
    UpdateStatus,
)
from proto.services.choices import DRAIN_ORDER
from proto.states import TaskState


async def with_tasks(store: Store, control: Control, spec: ServiceSpec, places: str) -> str:
    """Create a service with tasks that run on nodes."""
    service_id = await control.services.create(spec)
    version = control.services.get(service_id).spec_version

    def create(tx) -> None:
        for slot, place in enumerate(places, 1):
            tx.create(
                Task(
                    id=TaskID(f"{service_id}{slot}"),
                    service_id=service_id,
                    spec_version=version,
                    slot=slot,
                    node_id=NodeID({"a": "node1a", "b": "node1b", "c": "node2"}[place]),
                    status=TaskStatus(state=TaskState.RUNNING),
                )
            )

    await store.update(create)
    return service_id


async def test_a_rebalancing_begins_as_many_moves_as_were_shown(store, control, make_spec):
    """For one service, or for all in turns, up to the limit.

    The last move makes the service no more even, but the nodes, of which one has more tasks of api.
    """
    mode = ReplicatedMode(replicas=4)
    web = await with_tasks(
        store, control, msgspec.structs.replace(make_spec("web"), mode=mode), "aaaa"
    )
    api = await with_tasks(
        store, control, msgspec.structs.replace(make_spec("api"), mode=mode), "aaab"
    )
    shown = control.services.balance("web", 100)
    assert [(one.move.task.slot, one.move.node_id) for one in shown] == [
        (4, "node2"),
        (3, "node1b"),
        (2, "node2"),
    ]
    assert [one.service.id for one in control.services.balance("", 2)] == [api, web]

    assert await control.services.rebalance("web", 100) == shown
    assert control.services.get("web").rebalance == Rebalance(moves_left=3)
    assert control.services.get("api").rebalance is None
    await control.services.rebalance("", 2)
    assert control.services.get("web").rebalance == Rebalance(moves_left=1)
    assert control.services.get("api").rebalance == Rebalance(moves_left=1)


async def test_services_that_have_to_stay_are_refused_by_name(store, control, make_spec):
    """With the reason; among all services they are left out."""
    spec = msgspec.structs.replace(make_spec("agent"), mode=GlobalMode())
    await with_tasks(store, control, spec, "a")
    with pytest.raises(
        PreconditionError, match="agent cannot be rebalanced: it is a global service"
    ):
        control.services.balance("agent", 9)

    web = await with_tasks(store, control, make_spec("web"), "aa")

    def begin_update(tx) -> None:
        status = UpdateStatus(state=UpdateState.UPDATING)
        tx.update(msgspec.structs.replace(tx.services.get(web), update_status=status))

    await store.update(begin_update)
    with pytest.raises(PreconditionError, match="web cannot be rebalanced: it is being updated"):
        await control.services.rebalance("web", 9)
    assert await control.services.rebalance("", 9) == []


async def test_a_nodes_order_of_draining_is_one_of_two(control):
    """The label is checked, as every client can set it."""
    spec = NodeSpec(labels={DRAIN_ORDER.label: "never"})
    version = control.nodes.get("db").version
    with pytest.raises(InvalidError, match=r"the node label swarm.drain.order is 'never'"):
        await control.nodes.update("db", version, spec)
