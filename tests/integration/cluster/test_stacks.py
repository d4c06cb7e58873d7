"""Deployments and revisions of stacks on three managers, with both clients."""

import json
import random
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.support.livefiles import stat_files

MANAGERS = ("m1", "m2", "m3")


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """Three managers with an image."""
    cluster = make_cluster("stacks", 3, 0, is_formed=True)
    cluster.docker("m1", "swarm", "update", "--dispatcher-heartbeat", "20s")
    for name in MANAGERS:
        cluster.docker(name, "import", str(rootfs), "bb:1")
    return cluster


def arguments(folder, stack, document):
    """Write a compose file, and return the command that deploys it."""
    (folder / "stack.yml").write_text(json.dumps(document))
    return (
        "stack",
        "deploy",
        "-d",
        "--resolve-image",
        "never",
        "-c",
        str(folder / "stack.yml"),
        stack,
    )


def program(word, **more):
    """Return a service that runs only while its config has a word."""
    return {
        "image": "bb:1",
        "init": True,
        "command": ["sh", "-c", f"grep -q {word} /app.conf && exec sleep 1000"],
        "configs": [{"source": "app", "target": "/app.conf"}],
        "deploy": {"update_config": {"failure_action": "rollback", "monitor": "2s"}},
        **more,
    }


def configured(folder, word, **services):
    """Return a compose file whose config has a word."""
    (folder / "app.conf").write_text(word)
    return {"services": services, "configs": {"app": {"file": "app.conf"}}}


def config_in(cluster, service):
    """Return the config that a task has; "" if none runs."""
    return cluster.swarm("m2", "exec", service, "cat", "/app.conf", check=False).stdout


def names(cluster, kind, stack, asked="m2"):
    """Return the names of a stack's objects."""
    found = [row["Spec"]["Name"] for row in cluster.api(asked, "GET", f"/{kind}")]
    return sorted(name for name in found if name.startswith(f"{stack}_"))


@pytest.mark.capability("stack revisions")
def test_a_stack_is_rolled_back_with_its_config(cluster, tmp_path):
    """Through a follower. Docker's client then restarts nothing, and removes the revisions too."""
    first = configured(tmp_path, "one", web=program("one"))
    cluster.swarm("m2", *arguments(tmp_path, "shop", first))
    second = configured(tmp_path, "two", web=program("two"), extra=program("two"))
    deploy = arguments(tmp_path, "shop", second)
    planned = cluster.swarm("m2", *deploy, "--dry-run", check=False)
    assert planned.returncode == 2
    assert "service shop_extra: will be created\n" in planned.stdout
    assert "service shop_web: will be updated, its tasks will be replaced\n" in planned.stdout
    cluster.swarm("m2", *deploy)
    assert cluster.swarm("m2", *deploy, "--dry-run").stdout == ""
    changes = cluster.swarm("m2", "stack", "diff", "shop").stdout
    assert "config shop_app: updated\n  content changed\n    -one\n    +two\n" in changes
    cluster.swarm("m2", "stack", "rollback", "--wait", "-q", "shop")
    assert (names(cluster, "services", "shop"), config_in(cluster, "shop_web")) == (
        ["shop_web"],
        "one",
    )
    history = cluster.swarm(
        "m3", "stack", "history", "--format", "{{.ID}} {{.Description}}", "shop"
    )
    assert history.stdout == "3 rollback to 1\n2 deployment\n1 deployment\n"
    kept = cluster.swarm("m3", "stack", "history", "--files", "3", "shop").stdout
    assert json.loads(kept.partition("\n")[2]) == first
    version = cluster.api("m2", "GET", "/tasks?filters=%7B%22service%22:[%22shop_web%22]%7D")
    deploy = arguments(tmp_path, "shop", configured(tmp_path, "one", web=program("one")))
    cluster.docker("m2", *deploy)
    assert cluster.swarm("m2", *deploy, "--dry-run").stdout == ""
    tasks = cluster.api("m2", "GET", "/tasks?filters=%7B%22service%22:[%22shop_web%22]%7D")
    assert {task["ID"] for task in tasks} == {task["ID"] for task in version}
    cluster.docker("m2", "stack", "rm", "shop")
    assert cluster.api("m2", "GET", "/stacks/v1/shop/revisions") == []


@pytest.mark.parametrize("more", [{}, {"x-file-update": "swap"}], ids=["restart", "swap"])
def test_an_automatic_rollback_restores_the_config(cluster, tmp_path, eventually, more):
    """The old program does not run with the new config."""
    stack = "swapped" if more else "replaced"
    first = configured(tmp_path, "one", web=program("one", **more))
    cluster.swarm("m2", *arguments(tmp_path, stack, first), "--wait", "-q")
    second = configured(tmp_path, "two", web=program("broken", **more))
    failed = cluster.swarm("m2", *arguments(tmp_path, stack, second), "--wait", "-q", check=False)
    assert "gets its previous version back" in failed.stderr
    eventually(lambda: config_in(cluster, f"{stack}_web") == "one")


def test_waiting_ends_for_tasks_that_exit(cluster, tmp_path):
    """A one-off task succeeds, also after an update; one that fails is not waited for again."""

    def deploy(command, condition):
        settings = {"restart_policy": {"condition": condition, "delay": "10ms"}}
        settings["update_config"] = {"monitor": "1s"}
        document = {
            "services": {"migrate": {"image": "bb:1", "command": command, "deploy": settings}}
        }
        return cluster.swarm("m2", *arguments(tmp_path, "once", document), "--wait", check=False)

    assert deploy("echo 1", "on-failure").returncode == 0
    assert deploy("echo 2", "on-failure").returncode == 0
    for _ in range(2):
        assert deploy("false", "none").returncode == 1


def test_a_network_becomes_attachable_while_its_tasks_run(cluster, tmp_path):
    """A container then reaches the service."""
    web = {"image": "bb:1", "init": True, "command": "sleep 1000"}
    web["deploy"] = {"update_config": {"monitor": "100ms"}}
    cluster.swarm("m2", *arguments(tmp_path, "open", {"services": {"web": web}}), "--wait", "-q")
    document = {"services": {"web": web}, "networks": {"default": {"attachable": True}}}
    assert (
        "Updating network open_default"
        in cluster.swarm("m2", *arguments(tmp_path, "open", document)).stdout
    )
    cluster.docker(
        "m2", "run", "--rm", "--network", "open_default", "bb:1", "ping", "-c1", "-W30", "tasks.web"
    )


def large_stack(folder, seed):
    """Return a compose file that takes several log entries, and a larger request than most."""
    services = {f"s{i}": {"image": "bb:1", "deploy": {"replicas": 0}} for i in range(60)}
    for service in services.values():
        service["environment"] = [f"SEED={seed}"]
    rng = random.Random(seed)
    for i in range(8):
        (folder / f"c{i}").write_bytes(rng.randbytes(900_000))
    return {"services": services, "configs": {f"c{i}": {"file": f"c{i}"} for i in range(8)}}


def test_a_lost_leader_leaves_no_half_deployed_stack(cluster, tmp_path, eventually):
    """The leader dies while it replicates the parts, and the follower repeats the request."""
    nodes = cluster.nodes("m1")
    (leader,) = (name for name in MANAGERS if nodes[name]["ManagerStatus"].get("Leader"))
    asked, watched = (name for name in MANAGERS if name != leader)
    counts, is_over = set(), threading.Event()

    def watch():
        while not is_over.wait(0.02):
            counts.add(len(names(cluster, "services", "big", watched)))

    def log_bytes():
        files = stat_files(cluster.host(leader).state / "raft")
        return sum(status.st_blocks * 512 for status in files.values())

    watcher, before = threading.Thread(target=watch), log_bytes()
    command = [
        Path(sys.executable).with_name("swarm"),
        "-H",
        f"unix://{cluster.host(asked).socket}",
    ]
    command += arguments(tmp_path, "big", large_stack(tmp_path, 1))
    watcher.start()
    try:
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as client:
            while client.poll() is None and log_bytes() < before + 1_000_000:
                is_over.wait(0.001)
            cluster.lab.kill(leader)
    finally:
        is_over.set()
        watcher.join()
    assert client.returncode == 0
    assert counts <= {0, 60}
    cluster.lab.start(leader)
    eventually(lambda: cluster.state(leader) == "active")
    for name in MANAGERS:
        found = [len(names(cluster, kind, "big", name)) for kind in ("services", "configs")]
        assert found == [60, 8]
        assert len(cluster.api(name, "GET", "/stacks/v1/big/revisions")) == 1
