"""Users' patterns run in child processes, with a limit on their time."""

import asyncio
import base64
import random

import pytest

from engine.fairness import matching
from engine.fairness.matching import match_lines, match_names
from engine.gate.call import CALL, Call
from engine.interfaces.principal import Principal
from proto.errors import InvalidError
from proto.system.waiting import cancel_tasks

SLOW = "[a-z]" + ".{1000}" * 8 + "!"
LONG_LINE = base64.b64encode(random.Random(1).randbytes(600_000))


def ask_as(name):
    """Return as much of a request as names its caller."""
    call = Call(None)
    call.principal = Principal("user", name)
    return {CALL: call}


@pytest.fixture(autouse=True)
async def _children():
    yield
    await cancel_tasks([matcher._task for matcher in matching._MATCHERS.values()])
    assert not matching._MATCHERS


@pytest.mark.parametrize(
    ("patterns", "found", "is_plain"),
    [
        (["web"], "web /web web-1", True),
        (["^/web$", "^a\\(b"], "/web a(b", True),
        (["^web", "b$"], "web web-1 /web a(b ab", True),
        (["x", "^w.b"], "web web-1", False),
        (["a(b"], "a(b", False),
        (["(a+)+$", "^(?:a?){30}$", "\ud800"], "", False),
        ([f"^{i}$" for i in range(20)] + ["^ab$"], "ab", False),
    ],
)
async def test_names_match_as_in_docker(patterns, found, is_plain):
    """An invalid pattern is a text. A few plain texts start no process."""
    names = ["web", "/web", "web-1", "a(b", "ab", "a" * 60 + "!"]
    assert await match_names(ask_as("ann"), patterns, names) == set(found.split())
    assert bool(matching._MATCHERS) is not is_plain


async def test_lines_keep_their_positions_across_jobs():
    """The pattern is checked even without lines."""
    lines = [b"x" * 100_000 + b"%d\r\n" % i for i in range(10)]
    assert await match_lines(ask_as("ann"), "[059]$", lines) == [0, 5, 9]
    assert await match_lines(ask_as("ann"), "x7", lines) == [7]
    with pytest.raises(InvalidError, match="invalid pattern"):
        await match_lines(ask_as("ann"), "(", [])


async def test_slow_pattern_is_stopped(monkeypatch):
    """Its caller's other requests go on."""
    monkeypatch.setattr(matching, "CPU_SECONDS_MAX", 0.2)
    slow = asyncio.create_task(match_lines(ask_as("bob"), SLOW, [LONG_LINE]))
    other = asyncio.create_task(match_lines(ask_as("bob"), "a.c", [b"abc"]))
    with pytest.raises(InvalidError, match=r"more than 0\.2 s of CPU time"):
        await slow
    assert await other == [0]


async def test_slow_pattern_delays_no_other_caller(monkeypatch):
    """Here it has no limit to speak of."""
    monkeypatch.setattr(matching, "CPU_SECONDS_MAX", 3600.0)
    slow = asyncio.create_task(match_lines(ask_as("bob"), SLOW, [LONG_LINE] * 100))
    await asyncio.sleep(0)
    assert await match_lines(ask_as("ann"), "a.c", [b"x", b"abc"]) == [1]
    assert not slow.done()
    await cancel_tasks([slow])


async def test_idle_process_ends(monkeypatch):
    """The next pattern starts another."""
    monkeypatch.setattr(matching, "IDLE_SECONDS", 0.01)
    for _ in range(2):
        assert await match_lines(ask_as("ann"), "a.c", [b"abc"]) == [0]
        await asyncio.gather(*(matcher._task for matcher in matching._MATCHERS.values()))
        assert not matching._MATCHERS
