"""What bridge, overlay networks and resolver are told, and in which order."""

from __future__ import annotations

from unittest import mock

import pytest

from proto.errors import RuntimeFailedError
from proto.ids import ContainerID, NetworkID, NodeID
from proto.networking.networks import NetworkPlace, NetworkUpdate
from worker.network.networking import NameSettings, Networking


async def test_names_follow_an_update_that_the_kernel_refuses() -> None:
    """The kernel is repaired later; the resolver gets each difference only once."""
    bridge, overlays, resolver = mock.AsyncMock(), mock.AsyncMock(), mock.AsyncMock()
    bridge.start.return_value = {}
    networking = Networking(bridge, lambda _node_id: overlays, lambda _known: resolver)
    await networking.start(frozenset(), NodeID("node1"))
    overlays.update.side_effect = RuntimeFailedError("no")
    update = NetworkUpdate(version=1)

    with pytest.raises(RuntimeFailedError):
        await networking.update(update)

    resolver.update.assert_awaited_once_with(update)


async def test_adopted_container_is_attached_to_the_resolver_with_the_first_update() -> None:
    """Otherwise it would stay with the resolver of the former version, which gets no updates."""
    bridge, overlays, resolver = mock.AsyncMock(), mock.AsyncMock(), mock.AsyncMock()
    container_id = ContainerID("a" * 64)
    bridge.start.return_value = {container_id: mock.Mock(container_id=container_id)}
    overlays.state.networks = {}
    networking = Networking(bridge, lambda _node_id: overlays, lambda _known: resolver)
    await networking.start(frozenset({container_id}), NodeID("node1"))
    place = NetworkPlace(network_id=NetworkID("back"), addresses=("10.0.1.2/24",))
    networking.resume_dns(container_id, (place,), NameSettings())

    for version in (1, 2):
        await networking.update(NetworkUpdate(version=version))

    resolver.attach.assert_awaited_once()
    assert resolver.attach.await_args.args[0].networks == ("back",)
