"""Updates, health checks and alerts go by what the clients of a route get."""

import asyncio

import pytest

from proto.objects import BackupKeys
from proto.services.choices import DRAIN_TIMEOUT
from proto.world import enter_world
from tests.sim.seeded import SeededWorld

from .cluster import open_cluster
from .oracles.visitors import SITE
from .play import Player

_UPDATE = "service update -d --no-resolve-image"


@pytest.fixture
def cluster():
    """Two nodes, and `route-site`, which starts first and rolls back."""
    with open_cluster(1) as opened:
        Player(opened).perform("cluster 1 1 route")
        opened.wait(20)
        yield opened


def _visit(cluster, seconds):
    edge = cluster.features["route"].edge

    async def request(delay):
        await asyncio.sleep(delay)
        await edge.send_request(SITE, 0.05)

    return [cluster.loop.create_task(request(number / 2)) for number in range(2 * seconds)]


def _list_tasks(cluster):
    return {container.task for container in cluster.list_running("route-site")}


def _read_update(cluster):
    return cluster.inspect_service("n1", "route-site")["UpdateStatus"]


def test_version_that_never_answers_is_rolled_back(cluster):
    """The old task serves throughout."""
    before, _requests = _list_tasks(cluster), _visit(cluster, 100)
    cluster.require("n1", f"{_UPDATE} --env-add MUTE=1 route-site")
    cluster.wait(170)
    assert _read_update(cluster)["State"] == "rollback_completed"
    assert _list_tasks(cluster) == before


def test_rollback_skips_a_version_that_was_replaced_as_a_canary(cluster):
    """Two bad versions in a row: the first one used to become the way back from the second."""
    before, _requests = _list_tasks(cluster), _visit(cluster, 60)
    cluster.require("n1", f"{_UPDATE} --env-add MUTE=1 route-site")
    cluster.wait(20)
    cluster.require("n1", f"{_UPDATE} --image crash:1 route-site")
    cluster.wait(40)
    assert _read_update(cluster)["State"] == "rollback_completed"
    assert _list_tasks(cluster) == before


def test_version_that_never_answers_loses_its_share(cluster):
    """The leader still fails it."""
    requests = _visit(cluster, 150)
    cluster.require("n1", f"{_UPDATE} --env-add MUTE=1 route-site")
    cluster.wait(30)
    states = {row["State"] for row in cluster.list("n1", "route stats --tasks route-site")}
    assert states == {"", "avoided"}
    cluster.wait(20)
    assert sum(not request.done() for request in requests[60:90]) <= 1
    cluster.wait(160)
    assert _read_update(cluster)["State"] == "rollback_completed"


def test_command_fails_with_an_update_that_is_rolled_back(cluster):
    """The next update does not fail for that."""
    update, _requests = "service update --no-resolve-image --env-add", _visit(cluster, 40)
    outcome = cluster.run("n1", f"{update} BROKEN=1 route-site")
    assert (outcome.code, "was rolled back" in outcome.errors) == (1, True)
    assert cluster.run("n1", f"{update} V=2 route-site").code == 0


def test_failure_after_the_update_is_rolled_back(cluster):
    """Having no visitors is no failure."""
    cluster.require("n1", f"{_UPDATE} --env-add BROKEN=1 route-site")
    cluster.wait(120)
    assert _read_update(cluster)["State"] == "completed"
    _requests = _visit(cluster, 5)
    cluster.wait(40)
    assert _read_update(cluster)["State"] == "rollback_completed"
    assert ["BROKEN" in c.variables for c in cluster.list_running("route-site")] == [False]


@pytest.mark.parametrize("retries", [1, 3])
@pytest.mark.parametrize("has_visitors", [True, False])
def test_rush_does_not_end_tasks_that_answer(cluster, retries, has_visitors):
    """Without answers, failed checks end them."""
    check = f"--health-cmd true --health-interval 2s --health-retries {retries}"
    cluster.require("n1", f"{_UPDATE} --replicas 2 {check} route-site")
    cluster.wait(60)
    before, _requests = _list_tasks(cluster), _visit(cluster, 70 * has_visitors)
    with cluster.disturb("rush"):
        for is_rushed, seconds in ((False, 10), (True, 40), (False, 30)):
            for host in cluster.hosts.values():
                host.machine.runtime.is_rushed = is_rushed
            cluster.wait(seconds)
    assert len(before) == 2
    assert before & _list_tasks(cluster) == (before if has_visitors else set())


def test_site_that_keeps_going_down_gets_one_alert(cluster):
    """Each outage is too short for an alert, and its program exits with 0."""
    with cluster.disturb("rough"):
        for count in range(1, 6):
            (container,) = cluster.list_running("route-site")
            runtime, _requests = container.host.machine.runtime, _visit(cluster, 20)
            runtime._end(runtime._containers[container.config.id], 0)
            cluster.wait(100)
            assert len(cluster.list("n1", "alert ls")) == (count >= 3)
    assert [row["Rule"] for row in cluster.list("n1", "alert ls")] == ["route-flapping"]


def test_new_leader_does_not_pass_a_version_that_never_answers():
    """It has yet to hear from the proxies."""
    with open_cluster(1) as cluster:
        player = Player(cluster)
        player.perform("cluster 3 0 route")
        cluster.wait(20)
        before, _requests = _list_tasks(cluster), _visit(cluster, 100)
        cluster.require("n1", f"{_UPDATE} --env-add MUTE=1 route-site")
        cluster.wait(15)
        player.perform("after 0 kill leader for 2")
        cluster.wait(170)
        assert _read_update(cluster)["State"] == "rollback_completed"
        assert _list_tasks(cluster) == before


def test_command_fails_with_an_update_that_gets_no_answer(cluster):
    """Its tasks run all the time."""
    options = "--update-failure-action pause --update-timeout 20s --env-add MUTE=1"
    _requests = _visit(cluster, 40)
    outcome = cluster.run("n1", f"service update --no-resolve-image {options} route-site")
    assert (outcome.code, "answered none" in outcome.errors) == (1, True)


def test_running_task_gets_a_new_drain_timeout(cluster):
    """Its host waits for so long when it shuts down."""
    (container,) = cluster.list_running("route-site")
    cluster.require("n1", f"{_UPDATE} --drain-timeout 40s route-site")
    cluster.wait(5)
    machine = container.host.node.agent._table.machines[container.task]
    assert DRAIN_TIMEOUT.of(machine.assignment.spec.labels) == 40


def test_isolated_trial_orders_no_certificate(cluster):
    """The order follows when the isolation ends."""
    leader, authority = cluster.find_leader(), cluster.features["route"]._authority

    def count_orders(change):
        world = SeededWorld("trial", leader.clock, {})
        world.host = leader
        with enter_world(world):
            cluster.loop.call_soon(leader.store.update, change)
        cluster.wait(1)
        cluster.require("n1", f"{_UPDATE} --route-add trial.test:80 route-site")
        cluster.wait(120)
        return len(authority.orders)

    before = len(authority.orders)
    assert count_orders(lambda tx: tx.create(BackupKeys(is_isolated=True))) == before
    assert count_orders(lambda tx: tx.delete(BackupKeys, BackupKeys().id)) == before + 1
