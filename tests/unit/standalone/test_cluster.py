"""What a node tells the managers about its containers on the swarm's networks."""

import asyncio
import itertools
from types import SimpleNamespace

import pytest

from proto.errors import ConflictError, InvalidError
from proto.objects import AttachedContainer
from worker.network.addressing import PlaceRequest
from worker.standalone.cluster import ClusterNetworks


class Managers:
    """They take a while, and their answer is there before the call returns, as on the leader."""

    def __init__(self):
        numbers = itertools.count()
        self.known = ()
        self.networks = ClusterNetworks(
            SimpleNamespace(here=tuple),
            self.ask,
            is_member=lambda: True,
            new_id=lambda: str(next(numbers)),
        )
        self.networks.adopt({})

    async def ask(self, wanted):
        """Give each container an address on the only network."""
        await asyncio.sleep(0.02)
        self.known = tuple(
            AttachedContainer(request=one, network_id="n", addresses=("10.0.0.9/24",))
            for one in wanted
        )
        self.networks.heard(SimpleNamespace(attachments=self.known))
        await asyncio.sleep(0)


async def test_containers_that_end_together_are_all_forgotten():
    """Also one that ends while the managers are being told of another."""
    managers = Managers()
    for name in "ab":
        await managers.networks.place(name, [PlaceRequest(network="app")], (name,))
    assert len(managers.known) == 2
    await managers.networks.detach("a")
    await asyncio.sleep(0.005)
    await managers.networks.detach("b")
    async with asyncio.timeout(60):
        while managers.known:  # noqa: ASYNC110 -- nobody else tells
            await asyncio.sleep(0.01)


@pytest.mark.parametrize(
    "request_", [PlaceRequest(network="n" * 300), PlaceRequest(network="n", aliases=("a\nb",))]
)
async def test_what_managers_would_refuse_is_not_sent(request_):
    """They would end the node's session, again and again."""
    managers = Managers()
    with pytest.raises(InvalidError, match="too long, or has characters that cannot be printed"):
        await managers.networks.place("a", [request_], ("a",))
    await managers.networks.place("b", [PlaceRequest(network="n")], ("b",))
    assert [one.request.container_id for one in managers.known] == ["b"]


async def test_one_network_by_two_names_is_refused():
    """By its name and its ID; the container then has what it had before."""
    managers = Managers()
    before = await managers.networks.place("a", [PlaceRequest(network="app")], ("a",))
    both = [PlaceRequest(network="app"), PlaceRequest(network="n")]
    with pytest.raises(ConflictError, match="lists the same network twice"):
        await managers.networks.place("a", both, ("a",))
    assert await managers.networks.place("a", both[:1], ("a",)) == before
