"""What the manual says of nodes that are lost and return, with its times."""

from types import SimpleNamespace

import pytest

from .cluster import open_cluster
from .play import Player

_CREATE = "n1$ service create -d --no-resolve-image --name web"


@pytest.fixture
def cluster(request):
    """A manager and two workers; `tell` plays lines of a story."""
    with open_cluster(1) as cluster:
        player = Player(cluster)
        cluster.tell = lambda *lines: [player.perform(line) for line in lines]
        cluster.tell(getattr(request, "param", "cluster 1 2"), "wait 10")
        yield cluster


def list_hosts(cluster):
    """Return the host of each running container."""
    return [container.host.name for container in cluster.list_running()]


def test_a_node_that_is_lost_for_a_second_keeps_everything(cluster):
    """Not one task is stopped or moved."""
    cluster.tell(f"{_CREATE} --replicas 6 web:1", "wait 4")
    before = cluster.list_running()
    cluster.tell(*["after 0 kill n2 for 1", "wait 6"] * 3, "after 0 isolate n2 for 1", "wait 30")
    assert len(before) == 6
    assert cluster.list_running() == before


def test_tasks_of_a_dead_daemon_run_elsewhere_within_seconds(cluster):
    """When it is back, it stops what it had, and nothing moves back."""
    cluster.tell(f"{_CREATE} --replicas 6 web:1", "wait 4", "after 0 kill n3 for 8", "wait 6")
    assert list_hosts(cluster) == ["n1"] * 3 + ["n2"] * 3 + ["n3"] * 2
    replaced = cluster.list_running()[:6]
    cluster.wait(30)
    assert cluster.list_running() == replaced


@pytest.mark.parametrize("fault", ["kill", "unplug"])
@pytest.mark.parametrize("cluster", ["cluster 1 1", "cluster 1 2"], indirect=True)
@pytest.mark.parametrize(("late_seconds", "is_kept"), [(8, True), (30, False)])
def test_worker_has_time_to_find_a_manager_that_has_crashed(cluster, fault, late_seconds, is_kept):
    """Its tasks are replaced only if it stays away."""
    cluster.tell(f"{_CREATE} --replicas 6 web:1", "wait 4")
    before = [task for task in cluster.list_running() if task.host.name == "n2"]
    cut = f"after 0 isolate n2 for {40 + late_seconds}"
    cluster.tell(f"after 0 {fault} n1 for 40", cut, "wait 120")
    assert {task in cluster.list_running() for task in before} == {is_kept}


def test_a_global_service_follows_the_nodes(cluster):
    """A dead node's task is not replaced, and starts at once when the node is back."""
    cluster.tell(f"{_CREATE} --mode global web:1", "wait 4", "after 0 unplug n2 for 60", "wait 59")
    assert list_hosts(cluster) == ["n1", "n3"]
    cluster.wait(4)
    assert list_hosts(cluster) == ["n1", "n2", "n3"]


@pytest.mark.parametrize("fault", ["kill", "unplug"])
def test_a_new_leader_goes_on_in_the_middle_of_a_step(cluster, fault):
    """It neither repeats a step nor leaves one out, however often leaders die."""
    cluster.tell(f"{_CREATE} --replicas 6 --constraint node.role==worker web:1", "wait 4")
    started = []
    for host in cluster.hosts.values():
        host.on_start.append(started.append)
    update = (
        "--no-resolve-image --image web:2 --update-parallelism 2 --update-steps 1,pause,3,pause"
    )
    for options, count in ((update, 1), ("--resume", 3), ("--resume", 6)):
        cluster.require("n1", f"service update -d {options} web")
        cluster.tell(*[f"after 1.7 {fault} n1 for 0.2", "wait 2"] * 3, "wait 30")
        assert len(started) == count


_SITE = "n1$ service create -d --no-resolve-image --name web --route web.test:80"


def list_served(cluster, name):
    """Return the containers that the proxy of a host reaches for the site."""
    edge, host = cluster.features["route"].edge, cluster.hosts[name]
    answer = edge.list_proxies()[host].answer("web.test")
    return [found.config for found in edge.list_reached(host, answer)]


@pytest.mark.parametrize("cluster", ["cluster 1 1 route"], indirect=True)
@pytest.mark.parametrize("is_update", [True, False])
def test_node_that_is_cut_off_serves_and_keeps_its_starting_task(cluster, is_update):
    """A first task gets no clients, since the cluster does not know its volume yet."""
    create = f"{_SITE} --constraint node.role==worker --mount source=own,target=/own web:1"
    cluster.tell(*([create, "wait 20"] if is_update else []))
    change = "n1$ service update -d --env-add V=2 web" if is_update else create
    cluster.tell("at start isolate n2 for 40", change, "wait 30")
    running = cluster.list_running("web")
    assert list_served(cluster, "n2") == [task.config for task in running if is_update]
    cluster.wait(60)
    assert cluster.list_running("web") == running
    assert list_served(cluster, "n1") == [task.config for task in running] != []


@pytest.mark.parametrize("cluster", ["cluster 1 0"], indirect=True)
def test_single_server_learns_what_users_may_reach_with_the_first_user(cluster):
    """No heartbeat prompts its leader, and without the policy the node's ports stay open."""
    told = []
    cluster.hosts["n1"].node.share_reach(
        SimpleNamespace(follow=lambda _id, data: told.append(data))
    )
    cluster.tell("wait 600", "n1$ user create ann", "wait 1")
    assert any(told)
