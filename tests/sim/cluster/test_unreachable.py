"""A node that container traffic does not reach gets no new tasks that others must reach."""

import pytest

from .host import Host
from .test_nodes import cluster, list_hosts

__all__ = ["cluster"]

_CREATE = "service create -d --no-resolve-image --name"
_REASON = "container traffic from other nodes does not arrive"


def list_marked(cluster):
    """Return the names of the unreachable nodes."""
    nodes = cluster.find_leader().store.view().nodes
    return sorted(node.name for node in nodes if node.unreachable)


def block(cluster, *names, seconds=40):
    """Let exactly these hosts drop the data path, and wait."""
    cluster.loop.network.without_udp = {cluster.hosts[name].address for name in names}
    cluster.wait(seconds)


def list_errors(cluster, service):
    """Return the errors of a service's tasks as one text."""
    return " ".join(row["Error"] for row in cluster.list("n1", f"service ps --no-trunc {service}"))


@pytest.mark.parametrize("cluster", ["cluster 1 0"], indirect=True)
def test_join_says_so_and_waiting_tasks_stay_away(cluster):
    """A task that nobody has to reach runs there, and the others follow once the path is open."""
    cluster.require("n1", "network create -d overlay app")
    needs = {"port": "-p 80:80", "net": "--network app", "route": "--label swarm.route=a.test:80"}
    for name, option in (needs | {"batch": ""}).items():
        cluster.require("n1", f"{_CREATE} {name} {option} --constraint node.role==worker web:1")
    cluster.require("n1", "user create ann")
    cluster.hosts["n2"] = host = Host(cluster, 2)
    host.start()
    block(cluster, "n2", seconds=1)
    token = cluster.require("n1", "join-token -q worker").strip()
    joined = cluster.run("n2", f"join --token {token} {cluster.hosts['n1'].address}")
    assert (joined.code, "No container traffic passes between n2" in joined.errors) == (0, True)
    cluster.wait(5)
    assert cluster.list_running() == cluster.list_running("batch") != []
    assert all(_REASON in list_errors(cluster, name) for name in needs)
    assert "gets no new tasks" in cluster.run("n1", "doctor").output
    assert "gets no new tasks" in cluster.run("n2", "doctor").output
    nodes = cluster.find_leader().store.view().nodes
    assert all(node.is_open for node in nodes), "users' tasks stay on the manager"
    block(cluster, seconds=20)
    assert (list_marked(cluster), len(cluster.list_running())) == ([], 4)


@pytest.mark.parametrize("cluster", ["cluster 3 0"], indirect=True)
def test_no_task_moves_and_the_mark_outlasts_its_leader(cluster):
    """The leader's own node is judged like any other."""
    cluster.require("n1", f"{_CREATE} web -p 80:80 --replicas 3 web:1")
    cluster.wait(5)
    before = cluster.list_running()
    block(cluster, "n1")
    assert (list_marked(cluster), cluster.list_running()) == (["n1"], before)
    names = {node.id: node.name for node in cluster.find_leader().store.view().nodes}
    for name, served in {"n1": {"n1"}, "n2": {"n2", "n3"}}.items():
        weights = cluster.hosts[name].machine.network.networks.ports[80, "tcp"].weights
        assert {names[node_id] for node_id, _ in weights} == served
    cluster.tell("after 0 restart n1 for 1", "wait 8")
    assert (cluster.find_leader().name != "n1", list_marked(cluster)) == (True, ["n1"])
    cluster.require("n2", "service scale -d web=7")
    cluster.wait(30)
    assert list_hosts(cluster) == ["n1", *["n2"] * 3, *["n3"] * 3]


def test_short_losses_and_restarts_write_no_mark(cluster):
    """Nor does a daemon that is too busy to answer."""
    marks = []
    cluster.on_change.append(lambda _old, new: marks.append(getattr(new, "unreachable", None)))
    cluster.tell(*["after 0 drop-udp n2 for 7", "wait 13"] * 8)
    cluster.tell("after 0 restart n2 for 40", "after 0 pause n3 for 40", "wait 80")
    assert not any(marks)


def test_one_node_always_remains(cluster):
    """It takes all new tasks when no probe passes anywhere."""
    block(cluster, "n1", "n2", "n3")
    cluster.require("n1", f"{_CREATE} web -p 80:80 --replicas 2 web:1")
    cluster.wait(5)
    assert (list_marked(cluster), list_hosts(cluster)) == (["n2", "n3"], ["n1", "n1"])


@pytest.mark.parametrize("cluster", ["cluster 1 1"], indirect=True)
def test_task_with_data_restarts_there_but_is_not_replaced_by_an_update(cluster):
    """The node's own proxy and ports serve it all along."""
    options = "-p 80:80 --mount src=rows,dst=/rows --constraint node.role==worker"
    cluster.require("n1", f"{_CREATE} db {options} web:1")
    cluster.wait(5)
    block(cluster, "n2")
    cluster.tell("after 0 reboot n2 for 20", "wait 60")
    before = cluster.list_running()
    assert (list_marked(cluster), list_hosts(cluster)) == (["n2"], ["n2"])
    cluster.require("n1", "service update -d --no-resolve-image --image web:2 db")
    cluster.wait(20)
    assert (cluster.list_running(), _REASON in list_errors(cluster, "db")) == (before, True)


@pytest.mark.parametrize("cluster", ["cluster 1 1"], indirect=True)
def test_deployment_that_starts_no_task_fails_too(cluster, tmp_path):
    """Its site is down on all other nodes."""
    (file := tmp_path / "stack.yml").write_text(
        "services: {web: {image: 'web:1', ports: ['80:80'], "
        "deploy: {placement: {constraints: [node.role==worker]}}}}"
    )
    deploy = f"stack deploy --resolve-image never -c {file} shop"
    cluster.require("n1", deploy)
    before = cluster.list_running()
    block(cluster, "n2")
    failed = cluster.run("n1", deploy)
    assert (failed.code, "container traffic does not reach" in failed.errors) == (1, True)
    block(cluster, seconds=20)
    cluster.require("n1", deploy)
    assert cluster.list_running() == before


@pytest.mark.parametrize("cluster", ["cluster 1 2 replica"], indirect=True)
@pytest.mark.parametrize("name", ["n1", "n2", "n3"])
def test_new_replicated_volume_gets_a_reachable_owner(cluster, name):
    """Otherwise its service would wait, although other nodes could run it."""
    block(cluster, name)
    cluster.require("n1", "volume create --driver replicated --opt size=256M rows")
    cluster.require("n1", f"{_CREATE} db -p 80:80 --mount src=rows,dst=/rows web:1")
    cluster.wait(20)
    (task,) = cluster.list_running("db")
    assert task.host.name != name
