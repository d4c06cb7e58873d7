"""A container's pauses exclude each other, and the start of its commands."""

import asyncio

import pytest

from worker.runtime.exec.pauses import Pauses


@pytest.mark.parametrize(
    ("first", "second"), [("pause", "pause"), ("pause", "command"), ("command", "pause")]
)
async def test_second_waits_for_first_only_in_the_same_container(first, second):
    """Another container goes on meanwhile."""
    pauses, entered = Pauses(), []
    blocks = {"pause": lambda name: pauses.reserve([name]), "command": pauses.admit_command}

    async def enter(name):
        async with blocks[second](name):
            entered.append(name)

    async with blocks[first]("db"):
        waiting = asyncio.create_task(enter("db"))
        await asyncio.create_task(enter("web"))
        assert entered == ["web"]
    await waiting
    assert entered == ["web", "db"]


async def test_hanging_command_does_not_prevent_a_pause():
    """A health check can take minutes."""
    pauses = Pauses()
    async with asyncio.timeout(30), pauses.admit_command("db"), pauses.reserve(["db"]):
        pass
