"""All features while nodes die, are cut off, promoted, drained and upgraded."""

import contextlib
import itertools
import os
import random
import time

import pytest

from manager.alerts.tracker import FLAPS_MIN
from tests.long.failovers.test_whole import deal
from tests.long.soak.site import LOCAL_NODE, OLD_NODE, STACKS, run_site

MINUTES = float(os.environ.get("SWARM_MINUTES", "10"))
SEED = int(os.environ.get("SWARM_SEED", "1"))


@pytest.fixture
def site(tmp_path):
    """The cluster; as a fixture it lasts until SWARM_TEST_LOGS has its logs."""
    with run_site(tmp_path) as found:
        yield found


@contextlib.contextmanager
def fail_node(site, node, begin, end):
    """Let a node fail until that is alerted and the block has ended; its return is alerted too.

    The alert of a node that keeps failing stays active for ten minutes, and covers its next outage.
    """

    def list_statuses():
        events = site.receiver.events()
        return [status for status, *alert in events if alert == ["node-down", f"node/{node}"]]

    site.avoid(node)
    begin(node)
    site.control.wait_for(lambda: site.control.get(f"/nodes/{node}")["Status"]["State"] == "down")
    site.control.wait_for(lambda: list_statuses()[-1:] == ["firing"])
    yield
    end(node)
    site.avoid()
    if list_statuses().count("resolved") < FLAPS_MIN:
        site.control.wait_for(lambda: list_statuses()[-1] == "resolved")


def cut_power(site, node):
    """Cut a node's power."""
    return fail_node(site, node, site.cluster.lab.kill, site.cluster.lab.start)


def cut_link(site, node):
    """Cut a node off from the others; clients still reach it."""
    return fail_node(site, node, site.cluster.lab.cut, lambda _: site.cluster.lab.heal())


@contextlib.contextmanager
def drain(site, node):
    """Drain a node. The local database has to stay, so the other worker stands in for its node."""
    node = OLD_NODE if node == LOCAL_NODE else node
    site.control.swarm("node", "drain", "--wait", node)
    yield
    site.control.swarm("node", "update", "--availability=active", node)


@contextlib.contextmanager
def promote(site, _node):
    """Let a worker be a manager for a while."""
    site.control.swarm("node", "promote", OLD_NODE)
    site.control.wait_for(lambda: site.cluster.is_manager(OLD_NODE))
    yield
    site.control.swarm("node", "demote", OLD_NODE)
    site.control.wait_for(lambda: not site.cluster.is_manager(OLD_NODE))


@contextlib.contextmanager
def upgrade(site, _node):
    """Restart the worker of the last release with this version."""
    yield
    site.cluster.lab.kill_daemon(OLD_NODE, "TERM")
    site.cluster.lab.start(OLD_NODE)


def test_nothing_acknowledged_is_lost_and_every_outage_is_alerted(site):
    """A stack is deployed and an image built during each step, and a backup follows it.

    Each kind of step happens at least once, and more follow until the time is over.
    """
    rng, deadline = random.Random(SEED), time.monotonic() + 60 * MINUTES
    steps = {step.__name__: step for step in (cut_power, cut_link, drain, promote)}
    victims = itertools.cycle(("owner", "leader", "local"))
    stacks, databases = itertools.cycle(STACKS), itertools.cycle((site.local, site.replicated))
    for number, name in enumerate(itertools.chain(["upgrade"], deal(rng, steps))):
        if number > len(steps) and time.monotonic() > deadline:
            break
        owner, step = site.settle()[0], steps.get(name, upgrade)
        nodes = {"owner": owner, "leader": site.control.find_leader(), "local": LOCAL_NODE}
        is_failure = step in {cut_power, cut_link}
        victim, began = next(victims) if is_failure else "owner", time.monotonic()
        node = nodes[victim]
        with step(site, node):
            site.deploy(next(stacks), f"page {number}")
            site.build(str(number))
            site.replicated.wait_for_commit()
        site.settle()
        site.verify(may_lose=is_failure and node == owner)
        site.back_up(next(databases))
        print(f"{name}{f' of {node} ({victim})' * is_failure}: {time.monotonic() - began:.0f} s")
    site.verify_kept()
    site.orders.verify()
    print(
        f"{len(site.local.client.commits)} local and {len(site.replicated.client.commits)} "
        f"replicated commits, of which {site.replicated.lost_count} were lost; "
        f"{len(site.orders.acknowledged)} orders taken, {site.orders.failed} failed"
    )
