"""Services that wait for others, while managers and nodes are lost."""

import pytest

from proto.errors import SwarmError

pytestmark = pytest.mark.long

STACK = """
services:
  early: &any
    image: bb:1
    command: [sleep, "1000"]
    init: true
    deploy: {{mode: global}}
  db:
    <<: *any
    healthcheck: {{test: [CMD, test, -e, /ready], interval: 500ms, retries: 1000}}
    deploy: {{placement: {{constraints: [node.hostname == {place}]}}}}
  web:
    <<: *any
    depends_on: {{db: {{condition: service_healthy}}}}
    deploy: {{replicas: 2}}
"""
FAILING = """
services:
  db:
    image: bb:1
    command: [sleep, "1000"]
    init: true
    healthcheck: {test: [CMD, "false"], interval: 500ms, retries: 1}
    deploy: {restart_policy: {condition: none}}
  web:
    image: bb:1
    depends_on: {db: {condition: service_healthy}}
"""
ROLLED_BACK = """
services:
  web:
    image: bb:1
    command: {command}
    deploy: {{update_config: {{failure_action: rollback, monitor: 1s}}}}
"""
WAITS = ("pending", "waiting for service db to be healthy")


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """Three managers that have the image."""
    cluster = make_cluster("t2d", 3, 0, is_formed=True)
    for name in ("m1", "m2", "m3"):
        cluster.docker(name, "import", str(rootfs), "bb:1")
    return cluster


def leader(cluster, asked):
    """Return the name of the manager that leads; None while there is none."""
    try:
        nodes = cluster.nodes(asked)
    except SwarmError:
        return None
    return next((n for n, node in nodes.items() if node.get("ManagerStatus", {}).get("Leader")), "")


def tasks(cluster, asked, service):
    """Return the tasks of a service that are to run."""
    found = cluster.api(asked, "GET", f"/services/{service}")["ID"]
    listed = cluster.api(asked, "GET", "/tasks")
    return [t for t in listed if t["ServiceID"] == found and t["DesiredState"] == "running"]


def test_a_deployment_says_which_service_fails(cluster, tmp_path):
    """Not the one that waits for it, which would be told first."""
    path = tmp_path / "stack.yml"
    path.write_text(FAILING)
    done = cluster.host("m1").exec(
        *("swarm", "stack", "deploy", "--resolve-image=never", "--wait", "-c", str(path), "bad"),
        check=False,
    )
    assert done.returncode == 1
    assert "service bad_db failed to start: task: unhealthy container" in done.stderr
    (web,) = tasks(cluster, "m1", "bad_web")
    assert (web["Status"]["State"], web["Status"]["Err"]) == WAITS
    cluster.docker("m1", "stack", "rm", "bad")


def test_a_deployment_says_which_service_is_rolled_back(cluster, tmp_path):
    """Its tasks run again, but not those that were asked for; the next deployment may succeed."""
    path = tmp_path / "stack.yml"

    def deploy(command):
        path.write_text(ROLLED_BACK.format(command=command))
        return cluster.host("m1").exec(
            *("swarm", "stack", "deploy", "--resolve-image=never", "--wait", "-c", str(path), "rb"),
            check=False,
        )

    assert deploy("sleep 1000").returncode == 0
    done = deploy("'false'")
    assert done.returncode == 1
    assert "Service rb_web gets its previous version back" in done.stderr
    assert deploy("sleep 1000").returncode == 0
    cluster.docker("m1", "stack", "rm", "rb")


def test_a_wait_outlives_the_leader_and_a_removal_has_an_end(cluster, eventually, tmp_path):
    """The next leader goes on with it, and nobody knows when containers on a lost node end."""
    first = leader(cluster, "m1")
    asked, place = (name for name in ("m1", "m2", "m3") if name != first)
    path = tmp_path / "stack.yml"
    path.write_text(STACK.format(place=place))

    def states(service):
        found = [task["Status"] for task in tasks(cluster, asked, service)]
        return [(status["State"], status.get("Err", "")) for status in found]

    cluster.host(asked).exec(
        "swarm", "stack", "deploy", "-d", "--resolve-image=never", "-c", str(path), "app"
    )
    eventually(lambda: states("app_early") == [("running", "")] * 3, what="what need not wait runs")
    pid = eventually(
        lambda: tasks(cluster, asked, "app_db")[0]["Status"].get("ContainerStatus", {}).get("PID"),
        what="the database has started",
    )
    assert states("app_web") == [WAITS] * 2
    cluster.lab.kill(first)
    eventually(lambda: leader(cluster, asked) not in {None, "", first}, what="another one leads")
    cluster.docker(asked, "service", "scale", "-d", "app_web=3")
    eventually(lambda: states("app_web") == [WAITS] * 3, what="the next leader lets it wait too")
    cluster.host(place).exec("nsenter", "-t", str(pid), "-a", "touch", "/ready")
    eventually(lambda: states("app_web") == [("running", "")] * 3, what="it waits no longer")
    eventually(
        lambda: cluster.nodes(asked)[first]["Status"]["State"] == "down", what="the node is down"
    )
    removal = cluster.host(asked).exec("swarm", "stack", "rm", "--wait", "app")
    assert f"node {first} is down" in removal.stderr
