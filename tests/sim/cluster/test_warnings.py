"""Commands that cannot take full effect say so."""

import json

import pytest

from .client import run_command
from .cluster import open_cluster
from .play import Player
from .test_nodes import cluster

__all__ = ["cluster"]


@pytest.mark.parametrize("noun", ["secret", "config"])
def test_rotation_names_the_services_whose_update_is_paused(cluster, noun):
    """Their tasks keep the old content. Other services are not named."""
    (file := cluster.root / "content").write_text("old")
    cluster.require("n1", f"{noun} create key {file}")
    for name, option in (("stuck", f"--{noun} key"), ("well", f"--{noun} key"), ("other", "")):
        cluster.require("n1", f"service create -d --no-resolve-image --name {name} {option} web:1")
    cluster.wait(10)
    for name in ("stuck", "other"):
        cluster.require("n1", f"service update -d --no-resolve-image --image crash:1 {name}")
    cluster.wait(30)
    file.write_text("new")
    for command in (f"update key {file}", "rollback key"):
        outcome = cluster.run("n1", f"{noun} {command}")
        (warning,) = outcome.errors.splitlines()
        assert (outcome.code, "service stuck is paused" in warning) == (0, True)
        cluster.wait(30)


def test_rotation_needs_no_rights_on_services():
    """The search for paused updates then finds none."""
    with open_cluster(1) as lone:
        Player(lone).perform("cluster 1 0 grant")
        bundle, host = lone.root / "rotator", lone.hosts["n1"]
        for line in (
            "user create rotator",
            "role create rotate --action secret.inspect,secret.update",
            "grant create --subject rotator --role rotate --collection /Shared/shop",
            f"client create rotator --user rotator -o {bundle}",
        ):
            lone.require("n1", line)
        lone.require("n1", "secret create --collection /Shared/shop key -", "old")
        for line in ("secret update key -", "secret rollback key"):
            outcome = run_command(lone.loop, host, line, bundle, "new")
            assert (outcome.code, outcome.output, outcome.errors) == (0, "key\n", "")


def test_conversion_that_the_node_cannot_do_stops_no_task():
    """That is so in an LXC container."""
    with open_cluster(1) as lone:
        Player(lone).perform("cluster 1 0 replica")
        options = "-d --no-resolve-image --mount source=rows,target=/rows"
        lone.require("n1", f"service create --name store {options} web:1")
        lone.wait(10)
        (task,) = lone.list_running("store")
        lone.hosts["n1"].replica_obstacle = "it has no loop devices"
        outcome = lone.run("n1", "volume convert --opt size=256M rows")
        assert "cannot be converted on node n1: it has no loop devices" in outcome.errors
        lone.wait(10)
        assert lone.list_running("store") == [task]


@pytest.mark.parametrize("is_removed", [False, True])
def test_removed_manager_that_returns_reports_no_lost_quorum(is_removed):
    """That alert would never end. A manager that is only cut off does raise it."""
    with open_cluster(1) as three:
        tell = Player(three).perform
        tell("cluster 3 0")
        tell("after 0 unplug n3 for 60" if is_removed else "after 0 isolate n3 for 400")
        three.wait(30)
        if is_removed:
            three.require("n1", "node demote n3")
            three.wait(5)
            three.require("n1", "node rm n3")
        three.wait(150)
        assert ("has no quorum" in three.require("n3", "alert ls")) != is_removed
        errors = three.run("n3", "network create -d overlay back").errors
        assert ("--force-new-cluster" in errors) != is_removed
        assert ("leave --force" in errors) == is_removed


def await_deployment(cluster, service):
    """Return the outcome of `stack deploy --wait` for one service."""
    (file := cluster.root / "stack.yml").write_text(json.dumps({"services": {"web": service}}))
    return cluster.run("n1", f"stack deploy --wait -q --resolve-image never -c {file} shop")


@pytest.mark.parametrize(
    ("deploy", "reason"),
    [
        ({}, "keep ending"),
        ({"mode": "replicated-job"}, "its run has failed"),
        ({"restart_policy": {"max_attempts": 2}}, "non-zero exit"),
    ],
)
def test_deployment_fails_although_the_history_keeps_no_failed_task(cluster, deploy, reason):
    """Its successor counts it. The last task of a slot is kept, and has the reason."""
    cluster.require("n1", "update --task-history-limit 1")
    outcome = await_deployment(cluster, {"image": "crash:1", "deploy": deploy})
    assert (outcome.code, reason in outcome.errors) == (1, True)


@pytest.mark.parametrize("mode", ["replicated", "global"])
def test_repeated_deployment_fails_after_more_restarts_than_the_history_keeps(cluster, mode):
    """The second one changes nothing, and sees no new failure."""
    cluster.require("n1", "update --task-history-limit 1")
    deploy = {"mode": mode, "restart_policy": {"max_attempts": 2}}
    for _ in range(2):
        outcome = await_deployment(cluster, {"image": "crash:1", "deploy": deploy})
        assert (outcome.code, "non-zero exit" in outcome.errors) == (1, True)
        cluster.wait(20)


def test_interrupted_wait_for_a_deployment_is_no_success(cluster):
    """No node can take the task, so the user gives up. The stack stays."""
    deploy = {"placement": {"constraints": ["node.hostname==missing"]}}
    assert await_deployment(cluster, {"image": "web:1", "deploy": deploy}).code == 130
    assert "shop_web" in cluster.require("n1", "service ls")
