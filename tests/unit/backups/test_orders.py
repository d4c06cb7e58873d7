"""The leader's end of an order, when the node closes the connection before a ping."""

import asyncio
import contextlib
import socket
from types import SimpleNamespace

import msgspec
import pytest

from manager.controllers.backups import orders
from proto.channel.messages import Text
from proto.channel.sockets import Channel
from proto.errors import UnavailableError
from proto.levels import FEATURE_LEVEL
from proto.objects import EngineDescription, Node, NodeDescription
from worker.backups.messages import DiscardStaging, FromLeader

NODE = Node(
    id="n", description=NodeDescription(engine=EngineDescription(feature_level=FEATURE_LEVEL))
)


@pytest.fixture(autouse=True)
def _ping_at_once(monkeypatch):
    monkeypatch.setattr(orders, "PING_SECONDS", 0)


async def send_order(*answers):
    """Send an order to a node that gives these answers, and closes the connection."""
    own, other = socket.socketpair()
    own.setblocking(False)
    other.setblocking(False)

    async def serve():
        with other:
            channel = Channel(other, msgspec.json.Decoder(FromLeader), "the leader")
            await channel.receive()
            await channel.receive()  # The first ping.
            for answer in answers:
                await channel.send(answer)

    links = SimpleNamespace(connect=lambda _: contextlib.nullcontext(own))
    with own:
        ordering = orders.send_order(links, NODE, DiscardStaging("job"), Text)
        return (await asyncio.gather(ordering, serve()))[0]


async def test_result_counts_although_a_ping_fails():
    """A busy leader finds both the result and a ping due."""
    assert await send_order(Text("done")) == Text("done")


async def test_end_without_a_result_is_an_error():
    """The order does not hang."""
    with pytest.raises(UnavailableError, match="lost the connection"):
        await send_order()
