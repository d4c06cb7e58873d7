"""Tasks move between real nodes, and the service never has fewer than it should."""

import json
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import contextmanager

import pytest

from gotext.durations import parse_instant


@pytest.fixture(scope="module")
def cluster(shared_lab):
    """A manager and two workers that have the image."""
    return shared_lab


def swarm(cluster, *arguments):
    """Run the program `swarm` on the manager; return what it prints."""
    host = f"unix://{cluster.host('m1').socket}"
    done = subprocess.run(
        [sys.executable, "-m", "cli.start", "-H", host, *arguments],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done
    return done.stdout


def places(cluster):
    """Count the running tasks of each host."""
    names = {node["ID"]: name for name, node in cluster.nodes("m1").items()}
    return Counter(names[node] for node, _ in cluster.pids("m1"))


@contextmanager
def never_fewer(cluster, least):
    """See that at least so many tasks run all the time."""
    done, counts = threading.Event(), []

    def watch():
        while not done.is_set():
            counts.append(len(cluster.pids("m1")))
            time.sleep(0.02)

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield
    finally:
        done.set()
        watcher.join(10)
    assert min(counts) >= least


def test_tasks_leave_a_node_with_care_and_come_back(cluster, eventually):
    """A drain that waits for the successors, a rebalancing, and a service that stops and starts."""
    create = ("service", "create", "--name", "web", "--replicas", "6", "--stop-signal", "KILL")
    parallel = ("--update-parallelism", "3")
    cluster.docker("m1", *create, *parallel, "-d", "bb:1", "sleep", "1000")
    eventually(lambda: places(cluster) == {"m1": 2, "w1": 2, "w2": 2}, what="two tasks on each")
    with never_fewer(cluster, 6):
        swarm(cluster, "node", "drain", "--start-first", "--wait", "w1")
        assert places(cluster) == {"m1": 3, "w2": 3}
        again = cluster.swarm("m1", "node", "drain", "--wait", "w1")
        assert "w1 has the label swarm.drain.order" in again.stderr
        cluster.docker("m1", "node", "update", "--availability", "active", "w1")
        shown = swarm(cluster, "service", "rebalance", "--dry-run", "web")
        moved = swarm(cluster, "service", "rebalance", "web")
        assert moved == f"{shown}web: 2 tasks moved\n"
        assert places(cluster) == {"m1": 2, "w1": 2, "w2": 2}

    swarm(cluster, "service", "stop", "web")
    assert not cluster.pids("m1")
    swarm(cluster, "service", "start", "-d", "web")
    eventually(lambda: len(cluster.pids("m1")) == 6, what="all tasks run again")


@pytest.mark.capability("autoscaled stacks")
def test_another_deployment_keeps_the_replicas_of_a_service_that_scales_itself(cluster, tmp_path):
    """Those of the file are only the first ones."""
    file = tmp_path / "stack.yml"
    file.write_text(
        "services:\n  web:\n    image: bb:1\n    deploy:\n      replicas: 3\n"
        "      placement: {constraints: [node.hostname == none]}\n"
        "      labels: {swarm.autoscale: 'min=2,max=9,cpu=50%'}\n"
    )
    for replicas in (3, 7):
        swarm(cluster, "stack", "deploy", "-d", "--resolve-image=never", "-c", str(file), "app")
        mode = cluster.api("m1", "GET", "/services/app_web")["Spec"]["Mode"]
        assert replicas == mode["Replicated"]["Replicas"]
        cluster.docker("m1", "service", "scale", "-d", "app_web=7")
    cluster.docker("m1", "stack", "rm", "app")


def test_a_simulation_foretells_the_course_of_an_update(cluster, eventually, rootfs):
    """The same tasks come to the same nodes in the same order, after the delay between them.

    There are two batches, since only the end of the first is one moment for all its slots: later
    ones are formed by the order in which nodes happen to report.
    """
    for name in ("m1", "w1", "w2"):
        cluster.docker(name, "import", str(rootfs), "bb:2")
    pace = ("--update-parallelism", "3", "--update-delay", "2s", "--update-monitor", "2s")
    cluster.docker("m1", "service", "update", "-d", *pace, "web")

    def ages():
        return [
            time.time() - parse_instant(task["Status"]["Timestamp"])
            for task in cluster.api("m1", "GET", "/tasks")
            if task["Status"]["State"] == "running"
        ]

    # Younger tasks are replaced first, so the order would change between the question and the deed.
    eventually(lambda: min(ages()) > 2, what="all tasks have run for the monitoring time")
    shown = swarm(cluster, "simulate", "--image", "web=bb:2", "--format", "json").splitlines()
    foretold = [(one["Name"], one["To"]) for one in map(json.loads, shown)]
    seconds = float(json.loads(shown[-1])["RunsAfter"].removesuffix("s"))
    cluster.docker("m1", "service", "update", "-d", "--no-resolve-image", "--image", "bb:2", "web")

    def arrived():
        return sorted(
            (parse_instant(task["CreatedAt"]), task["Slot"], task["NodeID"])
            for task in cluster.api("m1", "GET", "/tasks")
            if task["Spec"]["ContainerSpec"]["Image"] == "bb:2"
            and task["Status"]["State"] == "running"
        )

    eventually(lambda: len(arrived()) == 6, what="all tasks are new")
    names, tasks = {node["ID"]: name for name, node in cluster.nodes("m1").items()}, arrived()
    assert [(f"web.{slot}", names[node]) for _, slot, node in tasks] == foretold
    # A busy machine may take any time longer, but none is quicker than the delay.
    assert min(seconds, tasks[-1][0] - tasks[0][0]) >= 2


def test_a_simulation_foretells_what_the_death_of_a_node_does(cluster, eventually):
    """The same tasks come to the same nodes."""
    eventually(lambda: places(cluster) == {"m1": 2, "w1": 2, "w2": 2}, what="two tasks on each")
    before = cluster.pids("m1")
    shown = swarm(cluster, "simulate", "--kill", "w2", "--format", "json").splitlines()
    foretold = {one["Name"]: one["To"] for one in map(json.loads, shown)}
    cluster.lab.kill("w2")

    def arrived():
        names = {node["ID"]: name for name, node in cluster.nodes("m1").items()}
        return {
            f"web.{task['Slot']}": names[task["NodeID"]]
            for task in cluster.api("m1", "GET", "/tasks")
            if task["Status"]["State"] == "running"
            and task["DesiredState"] == "running"
            and (task["NodeID"], task["ID"]) not in before
        }

    eventually(lambda: len(arrived()) == len(foretold) == 2, what="the tasks run elsewhere")
    assert arrived() == foretold
