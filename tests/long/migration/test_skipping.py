"""A cluster of an earlier release than the last one upgrades all its nodes together."""

import json
import time

import pytest

from lab.host import Host
from tests.golden.state import recordings as since
from tests.integration.backups.conftest import find_content, list_running
from tests.integration.cluster.conftest import _eventually as eventually
from tests.integration.replication.conftest import OPTIONS, run_in_task, wait_for_copies
from tests.long.migration.upgrading import (
    await_level,
    check_logs,
    install,
    return_to_copy,
    start,
    stop,
)
from tests.support.releases import FIRST_RELEASE, LAST_RELEASE, RELEASES, extract_release, using

NODES = ("m1", "w1", "w2")
SERVER = ("bb:1", "httpd", "-f", "-p", "80", "-h", "/www")
HEARTBEAT_SECONDS = 20
STACK = {
    "services": {
        "app": {
            "image": "bb:1",
            "init": True,
            "command": "sleep 10000",
            "secrets": ["key"],
            "deploy": {"replicas": 2, "update_config": {"monitor": "1s"}},
        }
    },
    "secrets": {"key": {"file": "key"}},
}


@pytest.fixture(params=[commit for commit in RELEASES if commit != LAST_RELEASE])
def commit(request, monkeypatch):
    """The first release lacks the option --instance, and an upgrade keeps the command line."""
    usual = Host._daemon_command

    def build_command(host, options):
        command = usual(host, options)
        position = command.index("--instance")
        return command[:position] + command[position + 2 :]

    if request.param == FIRST_RELEASE:
        monkeypatch.setattr(Host, "_daemon_command", build_command)
    return request.param


def create(cluster, name, *options):
    """Create a web server, and wait until it runs."""
    flags = ("--detach", "--no-resolve-image", "--stop-signal=KILL", "--update-monitor=1ms")
    cluster.docker("m1", "service", "create", *flags, f"--name={name}", *options, *SERVER)
    eventually(lambda: list_running(cluster, name), what=name)


def list_containers(cluster):
    """Return the PIDs of the containers' monitors. The first release lists no worker's."""
    return {node: cluster.host(node).exec("busybox", "pidof", "conmon").stdout for node in NODES}


def check_ports(cluster):
    """The published port answers on each node."""
    for node in NODES:
        fetch = ("curl", "-sm5", "--noproxy", "*", f"http://{cluster.host(node).address}:8080/")
        eventually(lambda f=fetch: "hello" in cluster.host("m1").exec(*f, check=False).stdout)


def fill(cluster, level, rootfs, deploy):
    """Run tasks on all nodes, with each kind of volume that the release has."""
    cluster.docker("m1", "swarm", "update", f"--dispatcher-heartbeat={HEARTBEAT_SECONDS}s")
    for node in NODES:
        cluster.docker(node, "import", str(rootfs), "bb:1")
    create(cluster, "web", "--replicas=3", "--publish=8080:80")
    create(cluster, "local", "--constraint=node.hostname==w1", "--mount=src=local,dst=/data")
    (find_content(cluster, "w1", "local") / "note").write_text("local")
    if level >= since.STACKS:
        cluster.swarm("m1", *deploy, "--wait")
        cluster.docker("w1", "run", "-d", *SERVER)
    if level >= since.REPLICATION:
        cluster.swarm("m1", "volume", "create", "--driver=replicated", *OPTIONS, "rows")
        create(cluster, "db", "--mount=src=rows,dst=/data")
        run_in_task(cluster, "db", "echo replicated >/data/note")
        wait_for_copies(cluster, "rows")
    eventually(lambda: len(list_running(cluster, "web")) == 3)


def test_containers_run_on_and_an_old_worker_keeps_its_tasks(
    commit, make_cluster, rootfs, tmp_path
):
    """w2 starts with the release again, and is rejected for longer than a silent node may be."""
    level, release = RELEASES[commit], extract_release(commit, tmp_path / "release")
    (tmp_path / "stack.yml").write_text(json.dumps(STACK))
    (tmp_path / "key").write_text("first")
    deploy = (
        "stack",
        "deploy",
        "-d",
        "--resolve-image=never",
        "-c",
        f"{tmp_path}/stack.yml",
        "shop",
    )
    with using(release):
        cluster = make_cluster(f"skip{level}", 1, 2, is_formed=True)
        fill(cluster, level, rootfs, deploy)
    tasks, containers = cluster.pids("m1"), list_containers(cluster)
    assert any(node == cluster.nodes("m1")["w2"]["ID"] for node, _ in tasks)

    stop(cluster, *NODES)
    check_ports(cluster)
    start(cluster, "m1")
    start(cluster, "w1")
    with using(release):
        cluster.lab.start("w2")
    await_level(cluster)
    eventually(
        lambda: "w2: Their swarmd is too old" in cluster.swarm("m1", "doctor", check=False).stdout
    )
    eventually(lambda: "upgrade swarmd on it" in cluster.host("w2").log.read_text())
    cluster.swarm("m1", "update", "--outage-wait=0s")
    time.sleep(4 * HEARTBEAT_SECONDS)
    assert (cluster.pids("m1"), list_containers(cluster)) == (tasks, containers)
    install(cluster, "w2")
    check_ports(cluster)
    if level >= since.STACKS:
        cluster.swarm("m1", *deploy, "--wait")
    if level >= since.REPLICATION:
        wait_for_copies(cluster, "rows")
        assert run_in_task(cluster, "db", "cat /data/note") == "replicated"
    assert cluster.pids("m1") == tasks
    eventually(lambda: list_containers(cluster) == containers, what="only the former containers")

    # Features that the release may lack work on its objects.
    cluster.swarm("m1", "service", "update", "--constraint-rm=node.hostname==w1", "local")
    cluster.swarm("m1", "volume", "migrate", "local", "w2")
    assert run_in_task(cluster, "local", "cat /data/note") == "local"
    if level >= since.STACKS:
        (tmp_path / "key").write_text("second")
        cluster.swarm("m1", *deploy, "--wait")
        cluster.swarm("m1", "stack", "rollback", "--wait", "shop")
        assert (
            cluster.swarm("m1", "exec", "shop_app.1", "cat", "/run/secrets/key").stdout == "first"
        )
    check_logs(cluster, NODES)

    stop(cluster, "m1")
    return_to_copy(cluster, "m1", release)
    placement = cluster.api("m1", "GET", "/services/local")["Spec"]["TaskTemplate"]["Placement"]
    assert placement["Constraints"] == ["node.hostname==w1"]
    for node in NODES:
        cluster.lab.kill(node)
