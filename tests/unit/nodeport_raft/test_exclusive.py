"""A peer's newer stream begins as soon as the older one has ended, however that ended."""

import asyncio

import pytest

from nodeport.raft.exclusive import CutError, ExclusiveStreams


@pytest.fixture
def streams():
    """Of one node, without any yet."""
    return ExclusiveStreams()


async def turns(count):
    """Let everything that is ready go on a few times."""
    for _ in range(count):
        await asyncio.sleep(0)


async def for_ever(log, name):
    """Work until the stream is cut, and clean up for a while."""
    log.append(f"{name} begins")
    try:
        await asyncio.Event().wait()
    finally:
        await turns(3)
        log.append(f"{name} ends")


async def until(event):
    """Work until an event."""
    await event.wait()


async def at_once(log):
    """Do nothing but say so."""
    log.append("done")


@pytest.mark.parametrize("later", range(8))
async def test_a_stream_that_ends_while_it_is_cancelled_is_gone(streams, later):
    """A killed peer's stream ends by itself, and gRPC cancels it a moment later."""
    over, log = asyncio.Event(), []
    older = asyncio.create_task(streams.run("a", "control", until(over)))
    await turns(3)
    over.set()
    await turns(later)
    older.cancel()
    await asyncio.wait({older})
    async with asyncio.timeout(60):
        await streams.run("a", "control", at_once(log))
    assert log == ["done"]


async def test_a_newer_stream_waits_for_the_end_of_the_older(streams):
    """Also if it is not the first one that waits, and the others before it have given up."""
    log = []
    older = asyncio.create_task(streams.run("a", "control", for_ever(log, "older")))
    await turns(3)
    impatient = asyncio.create_task(streams.run("a", "control", for_ever(log, "impatient")))
    await turns(1)
    impatient.cancel()
    await streams.run("a", "control", at_once(log))
    assert log == ["older begins", "older ends", "done"]
    with pytest.raises(CutError):
        await older


async def test_other_streams_go_on(streams):
    """Those of other kinds and of other peers, until they are cut."""
    log = []
    others = [
        asyncio.create_task(streams.run(peer, kind, for_ever(log, f"{peer} {kind}")))
        for peer, kind in (("a", "entries"), ("b", "control"))
    ]
    await turns(3)
    await streams.run("a", "control", at_once(log))
    assert log == ["a entries begins", "b control begins", "done"]
    streams.cut("a")
    streams.cut("a")
    with pytest.raises(CutError):
        await others[0]
    assert not others[1].done()
    others[1].cancel()
    await asyncio.wait(others)


async def test_its_own_time_out_is_no_cut(streams):
    """An error of the work is passed on as it is."""

    async def work():
        raise TimeoutError("of the work")

    with pytest.raises(TimeoutError, match="of the work"):
        await streams.run("a", "control", work())
