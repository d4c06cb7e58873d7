"""An owner's tasks are fenced from the moment at which it gets a standby."""

import asyncio
import math
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from proto.objects import ReplicatedVolume, VolumeStandby
from worker.replication import replica as module
from worker.replication.owning import Owner

ALONE = ReplicatedVolume(id="v", owner="w1", serial=1)
SHARED = replace(ALONE, serial=2, standbys=(VolumeStandby("w2"),))


@pytest.fixture
async def replica(monkeypatch):
    """An owner without a fence, a disk or a loop of its own."""
    monkeypatch.setattr(module, "Upkeep", lambda _: AsyncMock())
    for kind, name in ((module.Replica, "_work"), (Owner, "follow_row"), (Owner, "prune")):
        monkeypatch.setattr(kind, name, AsyncMock())
    fences = Mock(get_end=lambda _: math.inf, set_end=AsyncMock())
    host = Mock(node_id=lambda: "w1", fences=fences, clock=Mock(monotonic=lambda: 0.0))
    copy = Mock(row=ALONE, host=host)

    async def save(row=None, **_):
        if row is not None:
            await asyncio.sleep(0)
            copy.row = row

    copy.save = save
    found = module.Replica(copy, lambda _: None)
    yield found
    await found.close()


async def test_work_on_the_former_row_does_not_remove_the_fence(replica):
    """It runs while the new row is being stored."""
    await asyncio.gather(replica.take_row(SHARED), replica._own(replica.owner, ALONE))
    assert replica.owner.lease_seconds < math.inf


async def test_missing_fence_is_added(replica):
    """An earlier version could leave an owner so."""
    replica.copy.row = SHARED
    await replica._own(replica.owner, SHARED)
    assert replica.owner.lease_seconds < math.inf
