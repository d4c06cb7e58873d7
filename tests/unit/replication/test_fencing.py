"""An owner's tasks are fenced from the moment at which it gets a standby."""

import asyncio
import math
from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from proto.objects import ReplicatedVolume, VolumeStandby
from worker.replication import replica as module
from worker.replication.messages import Directions
from worker.replication.owning import Owner
from worker.replication.service import Replication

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


async def test_row_takes_effect_although_the_leader_is_lost(replica):
    """The next leader's copy of a stored row is ignored, so the first has to be carried out."""
    service = Mock(_directing=asyncio.Lock(), _take_row=replica.take_row, _update_port=AsyncMock())
    service._apply_rows = partial(Replication._apply_rows, service)

    async def save(row):
        replica.copy.row = row
        taking.cancel()
        await asyncio.sleep(0)

    replica.copy.save = save
    directions = Directions(clock=0.0, rows=(replace(SHARED, is_revoked=True),))
    await asyncio.wait([taking := asyncio.create_task(Replication._take_rows(service, directions))])
    assert taking.cancelled()
    assert replica.owner is None
