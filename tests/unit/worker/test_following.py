"""Updates of networks that come while the kernel is busy."""

import asyncio

from proto.networking.networks import NetworkUpdate, OverlayPeer
from worker.network import following
from worker.network.following import NetworkFollower


def update(version):
    """Return an update that adds a node."""
    peer = OverlayPeer(node_id=f"n{version}", address=f"192.0.2.{version}")
    return NetworkUpdate(version=version, peers=(peer,))


async def test_what_waits_is_applied_together():
    """And a task that is to start or stop waits for all of it."""
    applied = []
    is_free = asyncio.Event()

    async def apply(one):
        await is_free.wait()
        applied.append((one.version, len(one.peers)))

    follower = NetworkFollower(apply)
    follower.follow(update(1))
    await asyncio.sleep(0)
    for version in (2, 3, 4):
        follower.follow(update(version))
    await follower.settle(0.0)
    assert applied == []
    is_free.set()
    await follower.settle(30.0)
    assert applied == [(1, 1), (4, 3)]


async def test_a_task_does_not_wait_for_the_pause(monkeypatch):
    """Also if its message comes together with the update."""
    monkeypatch.setattr(following, "PAUSE_SHARE", 1e12)
    monkeypatch.setattr(following, "PAUSE_SECONDS_MAX", 3600.0)

    async def apply(_):
        await asyncio.sleep(0.001)

    follower = NetworkFollower(apply)
    follower.follow(update(1))
    async with asyncio.timeout(30):
        await follower.settle(3600.0)
