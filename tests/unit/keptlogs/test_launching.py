"""No caller's searches keep another's from running."""

import asyncio
import base64
import contextlib
import random
from unittest import mock

import pytest

from proto.ids import container_id_of
from proto.sessions.keptlogs import LogSearch, WantedLog, take_batches
from proto.sessions.logs import LogOptions
from tests.unit.keptlogs.test_search import START, piece
from worker.keptlogs import launching

LINES = 2000


@pytest.fixture
async def begin(tmp_path, monkeypatch):
    """Return a function that begins a search of 2 MB on a node with two places."""
    monkeypatch.setattr(launching, "SEARCHES_MAX", 2)
    directory, rng = tmp_path / container_id_of("t"), random.Random(1)
    directory.mkdir()
    lines = (base64.b64encode(rng.randbytes(750)) for _ in range(LINES))
    (directory / "log").write_bytes(b"".join(piece(START, "stdout", "F", text) for text in lines))
    searches = launching.Searches(tmp_path / "kept", tmp_path)
    async with contextlib.AsyncExitStack() as stack:

        def run(caller, grep="", tail=-1):
            search = LogSearch([WantedLog("t", "web", START, 0)], LogOptions(grep=grep, tail=tail))
            output = searches.run(search, caller)
            stack.push_async_callback(output.aclose)
            return output

        yield run


async def finish(output):
    """Return the number of the remaining lines, and why some are missing."""
    batches = list(take_batches(bytearray(b"".join([batch async for batch in output]))))
    assert batches[-1].is_last
    return sum(len(batch.lines) for batch in batches), batches[-1].problem


async def test_one_caller_does_not_get_all_places(begin):
    """Its further search waits for its own, which loses nothing by a short pause."""
    paused = begin("bob")
    await anext(paused)
    waiting = asyncio.create_task(finish(begin("bob")))
    assert await finish(begin("ann")) == (LINES, "")
    assert not waiting.done()
    assert (await finish(paused))[1] == ""
    assert await waiting == (LINES, "")


async def test_paused_reader_loses_its_place_when_that_is_needed(begin, monkeypatch):
    """Only one does, and it is told why."""
    monkeypatch.setattr(launching, "PAUSE_SECONDS", 0.0)
    paused = [begin("bob"), begin("eve")]
    for output in paused:
        await anext(output)
    assert await finish(begin("ann")) == (LINES, "")
    assert "its output was not read" in (await finish(paused[0]))[1]
    assert (await finish(paused[1]))[1] == ""


async def test_search_has_a_limit_on_cpu_time(begin, monkeypatch):
    """Its place is free afterwards."""
    monkeypatch.setattr(launching, "CPU_SECONDS_MAX", 0.3)
    assert "more than 0.3 s of CPU time" in (await finish(begin("bob", "[a-z].{900}!")))[1]
    monkeypatch.setattr(launching, "CPU_SECONDS_MAX", 60.0)
    assert await finish(begin("bob", ".")) == (LINES, "")


@pytest.mark.parametrize(
    ("grep", "tail", "children"), [("", 10, 0), (".", 10, 1), ("", LINES, 1), ("", -1, 1)]
)
async def test_only_a_few_plain_lines_are_read_without_a_child(begin, grep, tail, children):
    """The lines that were read before it became too much do not appear twice."""
    with mock.patch.object(launching, "start_child", wraps=launching.start_child) as start:
        assert await finish(begin("bob", grep, tail)) == (LINES if tail < 0 else tail, "")
    assert start.call_count == children
