"""What bridge, overlay networks and resolver are told, and in which order."""

from __future__ import annotations

from unittest import mock

import pytest

from proto.errors import RuntimeFailedError
from proto.ids import NodeID
from proto.networking.networks import NetworkUpdate
from worker.network.networking import Networking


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
