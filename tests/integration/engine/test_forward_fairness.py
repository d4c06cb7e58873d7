"""Readers at a follower do not take its connections to the leader from other requests."""

import asyncio

import pytest

from engine.consistency.leader import CONNECTIONS_MAX
from engine.fairness import limits
from engine.routes.cluster import nodes
from tests.integration.engine.test_forward import spec
from tests.unit.engine.test_fairness import until

pytestmark = pytest.mark.integration


async def test_a_follower_forwards_other_requests_while_lists_hang(managers, monkeypatch):
    """The rejection of the last reader shows that all others are in progress."""
    released, respond, count = asyncio.Event(), nodes.list_response, CONNECTIONS_MAX + 10

    async def respond_late(*arguments):
        await released.wait()
        return await respond(*arguments)

    monkeypatch.setattr(nodes, "list_response", respond_late)
    monkeypatch.setattr(limits, "_REQUESTS_MAX", count)
    readers = [asyncio.create_task(managers.ask("m2", "GET", "/nodes")) for _ in range(count + 1)]
    await until(lambda: any(reader.done() for reader in readers))
    assert (await managers.ask("m2", "POST", "/services/create", spec())).status == 201
    assert (await managers.ask("m2", "GET", "/nodes/w1")).status == 200
    assert [reader.result().status for reader in readers if reader.done()] == [429]
    released.set()
    assert [answer.status for answer in await asyncio.gather(*readers)].count(200) == count
