"""Each node has the world that it was given."""

import asyncio

import pytest

from proto.system.machine import create_socket_pair, read_hostname, start_thread
from proto.world import World, create_context, enter_world, get_world
from tests.sim.seeded import SeededWorld


async def test_nodes_in_one_process_keep_their_worlds():
    """Also in threads, and in tasks that leave their caller's other variables behind."""

    async def read_later():
        await asyncio.sleep(0)
        return await asyncio.to_thread(read_hostname)

    async def run_node():
        await asyncio.sleep(0)
        return await asyncio.create_task(read_later(), context=create_context())

    def start_node(name):
        with enter_world(SeededWorld(1, None, {read_hostname: lambda: name})):
            return asyncio.create_task(run_node())

    assert await asyncio.gather(start_node("a"), start_node("b")) == ["a", "b"]
    assert type(get_world()) is World


def test_a_new_thread_has_the_world_of_its_creator():
    """Python would give it an empty context."""
    world, seen = World(), []
    with enter_world(world):
        start_thread("test", lambda: seen.append(get_world())).join()
    assert seen == [world]


def test_a_seeded_world_refuses_what_it_has_no_model_for():
    """A simulation cannot reach the machine unnoticed."""
    with enter_world(SeededWorld(1, None, {})), pytest.raises(AssertionError, match="socket_pair"):
        create_socket_pair()
