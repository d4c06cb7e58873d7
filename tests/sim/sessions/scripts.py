"""Faults in a fixed order, each of which aims at one mechanism. The user works meanwhile."""

import asyncio

from tests.sim.managers.world import NAMES, SNAPSHOT_INTERVAL


def confine(story, nodes, manager):
    """Let nodes reach only one manager."""
    for name in nodes:
        for other in NAMES.replace(manager, ""):
            story.cut(name, other)


async def gather_at_follower(story):
    """Have all nodes open their sessions with one follower, and return its name."""
    follower = story.follower()
    confine(story, story.nodes, follower)
    await asyncio.sleep(4.0)
    await story.settle()
    await story.heal()
    assert story.cluster.hosts[follower].session_count == len(story.nodes)
    return follower


async def cut_from_leader(story):
    """No node reaches the leader."""
    for name in story.nodes:
        story.cut(name, story.leader())
    await asyncio.sleep(14.0)


async def cut_from_own_manager(story):
    """Each node loses the link to the manager with which it has its session."""
    for name, session in story.cluster.leaders_sessions().items():
        story.cut(name, session.registration.host_id or story.leader())
    await asyncio.sleep(6.0)


async def cut_host_from_leader(story):
    """The manager of all nodes loses its link to the leader."""
    follower = await gather_at_follower(story)
    await asyncio.sleep(4.0)  # The cuts of the nodes must not excuse what follows.
    story.cut(follower, story.leader(), may_be_one_way=False)
    await asyncio.sleep(9.0)


async def reconnect_often(story):
    """Nodes open new sessions all the time, while one follower is a little behind."""
    story.world.delays[story.leader(), story.follower()] = 1.0
    for _ in range(60):
        name = story.rng.choice(story.nodes)
        story.network.reset(name)
        await asyncio.sleep(0.1)


async def remove_behind_snapshot(story):
    """A follower learns of its node's removal from a snapshot, while its uplink is stuck."""
    follower, leader, removed = await gather_at_follower(story), story.leader(), story.nodes[-1]
    confine(story, [removed], follower)
    story.network.delays[leader, follower] = 60.0
    story.world.cuts.add((leader, follower))
    await story.remove_node(removed)
    await asyncio.sleep(2.5)  # The leader keeps its log for a follower that it has just heard.
    for _ in range(2 * SNAPSHOT_INTERVAL):
        await story.write(story.change_tasks)
    story.world.cuts.remove((leader, follower))
    await asyncio.sleep(1.5)
    assert removed not in story.world.managers[follower].store.view().nodes
    story.network.reset(follower)
