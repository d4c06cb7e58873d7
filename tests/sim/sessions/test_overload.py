"""Managers that pause or fall behind blame no node, and return to normal afterwards."""

import asyncio

import pytest

from proto.objects import NodeState
from tests.sim.managers.world import NAMES
from tests.support.repetitions import FIRST_SEED

from . import scripts
from .pauses import pause_managers
from .story import LARGE, SMALL
from .test_stories import passed

pytestmark = pytest.mark.long


def read_periods(story):
    """Return the heartbeat periods that the nodes use, without their jitter."""
    return {round(worker._client._heartbeat_seconds) for worker in story.cluster.workers.values()}


async def overload(story, name, seconds):
    """Let a manager run only for moments."""
    for _ in range(round(seconds / 0.6)):
        await pause_managers(story, [name], 0.55)
        await asyncio.sleep(0.05)


def pause_all(seconds):
    """Return a script that pauses all managers."""

    async def script(story):
        await asyncio.sleep(8.0)
        await pause_managers(story, NAMES, seconds)
        await asyncio.sleep(20.0)
        assert read_periods(story) == {1}

    return script


@pytest.mark.parametrize(("node_count", "seconds"), [(SMALL, 10.0), (SMALL, 40.0), (LARGE, 10.0)])
def test_a_pause_of_all_managers_marks_no_node_down(node_count, seconds):
    """The nodes lose their connections meanwhile. One pause does not lengthen the period."""
    assert not passed(FIRST_SEED, node_count, pause_all(seconds))["nodes down"]


def test_an_overloaded_host_lengthens_the_period_also_with_the_next_leader():
    """No session is lost, though nodes are silent for longer than the configured timeout."""

    async def script(story):
        await asyncio.sleep(8.0)
        counts, host, leader = story.checks.counts.copy(), story.follower(), story.leader()
        await overload(story, host, 30.0)
        assert min(read_periods(story)) > 3
        await story.hand_over()
        await asyncio.sleep(3.0)
        assert story.leader() != leader
        assert min(read_periods(story)) > 3
        await asyncio.sleep(45.0)
        assert read_periods(story) == {1}
        assert not (story.checks.counts - counts)["sessions lost or refused"]

    assert not passed(FIRST_SEED, LARGE, script)["nodes down"]


@pytest.mark.parametrize("is_leader", [True, False])
def test_a_dead_node_is_found_during_an_overload(is_leader):
    """It is the only one that is marked down."""

    async def script(story):
        host = await scripts.gather_at_follower(story)
        manager = story.leader() if is_leader else host
        await overload(story, manager, 10.0)
        for name in NAMES:
            story.cut("n0", name, may_be_one_way=False)
        await overload(story, manager, 24.0)  # The cuts above have made it a slow node.
        assert story.cluster.view().nodes.get("n0").status.state is NodeState.DOWN

    assert passed(FIRST_SEED, SMALL, script)["nodes down"] == 1
