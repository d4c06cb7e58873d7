"""Waiting for several things at once."""

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing

import pytest

from proto.errors import NotFoundError
from proto.system.waiting import AHEAD_MAX, Changes, merge, merge_batches, timeout_without_pauses


class Source:
    """An iterator that ends, fails or hangs, and tells when it was closed."""

    def __init__(self, *items: int, then: str = "end") -> None:
        self.items = items
        self.then = then
        self.is_closed = False

    async def read(self) -> AsyncGenerator[int]:
        """Yield the items."""
        try:
            for item in self.items:
                yield item
            if self.then == "hang":
                await asyncio.Event().wait()
            if self.then == "fail":
                raise NotFoundError("task", "t")
        finally:
            self.is_closed = True


async def _sources(*sources: Source) -> AsyncIterator[AsyncIterator[int]]:
    for source in sources:
        await asyncio.sleep(0)
        yield source.read()


async def test_all_sources_are_read_to_their_end() -> None:
    """Those that come later too."""
    first, second, third = Source(1, 2), Source(3), Source()
    got = [item async for item in merge([first.read()], _sources(second, third))]
    assert sorted(got) == [1, 2, 3]
    assert first.is_closed
    assert third.is_closed


async def test_leaving_closes_every_source() -> None:
    """A client that goes away must leave nothing running."""
    first, second = Source(1, then="hang"), Source(2, then="hang")
    async with aclosing(merge([first.read()], _sources(second))) as items:
        got = {await anext(items), await anext(items)}
    assert got == {1, 2}
    assert first.is_closed
    assert second.is_closed


async def test_an_error_of_one_source_ends_all() -> None:
    """The consumer sees it; the others are closed."""
    first, second = Source(1, then="hang"), Source(then="fail")
    with pytest.raises(NotFoundError):
        [item async for item in merge([first.read()], _sources(second))]
    assert first.is_closed


async def test_an_error_comes_after_the_items_before_it() -> None:
    """Nothing that was read is lost."""
    items = merge([Source(1, 2, 3, then="fail").read()])
    assert [await anext(items) for _ in range(3)] == [1, 2, 3]
    with pytest.raises(NotFoundError):
        await anext(items)


async def test_batches_hold_what_is_there() -> None:
    """Without waiting for more, and each item once, in its order."""
    batches = [batch async for batch in merge_batches([Source(*range(1000)).read()])]
    assert [item for batch in batches for item in batch] == list(range(1000))
    assert 1 < len(batches) < 20


async def test_a_slow_consumer_holds_the_iterators_back() -> None:
    """Only so many items are read ahead."""
    read = 0

    async def endless() -> AsyncGenerator[int]:
        nonlocal read
        while True:
            read += 1
            yield read

    async with aclosing(merge([endless(), endless()])) as items:
        await anext(items)
        for _ in range(10 * AHEAD_MAX):
            await asyncio.sleep(0)
        assert read <= 2 * AHEAD_MAX + 4


async def test_who_waits_for_an_object_is_woken_by_its_change_only() -> None:
    """A change of another leaves it alone; one that gave up does not disturb the others."""
    changes: Changes[str] = Changes()
    first, second, other, given_up = (changes.next(key) for key in ("a", "a", "b", "a"))
    given_up.cancel()
    changes.notify("a")
    assert [f.done() for f in (first, second, other)] == [True, True, False]
    changes.notify_all()
    assert other.done()
    await asyncio.sleep(0)
    assert not changes


async def test_a_pause_of_the_process_does_not_use_up_a_timeout():
    """The result that came during the pause is read; a wait without one still times out."""
    async with timeout_without_pauses(1.0):
        time.sleep(1.2)  # noqa: ASYNC251 -- this is the pause
        await asyncio.sleep(0.001)
    with pytest.raises(TimeoutError):
        async with timeout_without_pauses(0.02):
            await asyncio.Event().wait()
