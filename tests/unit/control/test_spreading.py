"""Which routes are rebalanced because their replicas share one node."""

import pytest
from msgspec.structs import replace

from manager.control.services.spreading import begin_spreading, plan_spreading
from proto.errors import InvalidError
from proto.objects import Rebalance, ReplicatedMode
from proto.services.choices import AUTO_REBALANCE

from .test_balance import with_tasks

ROUTE = {"swarm.route": "shop.example.com:80"}


async def create(store, control, make_spec, nodes, labels=ROUTE):
    """Return a service with a running task for each letter."""
    spec = replace(make_spec(), mode=ReplicatedMode(replicas=len(nodes)), labels=labels)
    return await with_tasks(store, control, spec, nodes)


def plan(store, unsettled=()):
    """Return the services with their numbers of moves."""
    return plan_spreading(store.view(), unsettled, lambda: None)


async def test_replicas_spread_once_and_only_to_settled_nodes(store, control, make_spec):
    """A rebalancing that is under way is left alone."""
    web = await create(store, control, make_spec, "aaa")
    assert plan(store, {"node2"}) == []
    assert plan(store) == [(web, 2)]
    await store.update(lambda tx: begin_spreading(tx, web, 2))
    assert (control.services.get(web).rebalance, plan(store)) == (Rebalance(moves_left=2), [])


@pytest.mark.parametrize("nodes", ["a", "aaab"])
async def test_service_that_gains_no_availability_stays(store, control, make_spec, nodes):
    """It has one replica, or would survive the loss of a node."""
    await create(store, control, make_spec, nodes)
    assert plan(store) == []


async def test_label_is_checked(store, control, make_spec):
    """A misspelt value must not leave it on."""
    with pytest.raises(InvalidError, match="use true or false"):
        await create(store, control, make_spec, "aa", {AUTO_REBALANCE.label: "off"})
