"""Replicated volumes and migrations on real nodes. The suite `failovers` runs longer."""

import os
import signal
import subprocess

import pytest

from tests.integration.access.teams import SHOP, user
from tests.integration.backups.conftest import (
    create_service,
    find_content,
    list_backups,
    list_running,
    run_cluster,
    set_directory_target,
    wait_for,
)
from tests.integration.replication.conftest import (
    OPTIONS,
    inspect_volume,
    list_snapshots,
    run_in_task,
    wait_for_copies,
)
from tests.support import needs

pytestmark = pytest.mark.integration

STACK = """
services:
  db:
    image: web:1
    command: [sh, -c, "trap exit TERM; echo {version} >> /data/log; sleep 86400 & wait"]
    volumes: ["data:/data"]
    deploy: {{update_config: {{monitor: 100ms}}, rollback_config: {{monitor: 100ms}}}}
volumes:
  data: {volume}
"""
REPLICATED = "{driver: replicated, driver_opts: {size: 256M, interval: 1s}}"


@pytest.fixture(scope="module")
def cluster():
    """One manager and two workers."""
    needs.root()
    needs.program("btrfs")
    with run_cluster("replica", 1, 2) as found:
        yield found


def find_node(cluster, service):
    """Return the node of a service's running task."""
    (task_id,) = wait_for(lambda: list_running(cluster, service), f"{service} runs")
    node_id = cluster.api("m1", "GET", f"/tasks/{task_id}")["NodeID"]
    return next(name for name, node in cluster.nodes("m1").items() if node["ID"] == node_id)


def deploy(cluster, directory, version, volume):
    """Deploy the stack `shop`, whose task appends its version to a file; return the result."""
    (file := directory / "stack.yml").write_text(STACK.format(version=version, volume=volume))
    options = ("--resolve-image=never", "--wait", "-c", file)
    return cluster.swarm("m1", "stack", "deploy", *options, "shop", check=False)


def test_local_volume_moves_with_its_task_or_stays_whole(cluster):
    """The first attempt cannot reach the destination, and the second finds the name taken."""
    create_service(cluster, "notes", "")
    source = find_node(cluster, "notes")
    destination = "w2" if source == "w1" else "w1"
    run_in_task(cluster, "notes", "cd /data; echo kept > a; ln a b; chown 7:8 a; chmod 2750 .")
    describe = "cd /data; stat -c '%n %a %u:%g %h' . a b; cat a"
    before = run_in_task(cluster, "notes", describe)

    cluster.swarm(destination, "volume", "create", "notes")
    refused = cluster.swarm("m1", "volume", "migrate", "notes", destination, check=False)
    assert "has a volume named notes already" in refused.stderr
    cluster.swarm(destination, "volume", "rm", "notes")

    cluster.docker(source, "create", "--name", "reader", "--volume", "notes:/data", "web:1")
    failed = cluster.swarm("m1", "volume", "migrate", "notes", destination, check=False)
    assert f"container reader uses notes: remove it first; it stays on {source}" in failed.stderr
    assert find_node(cluster, "notes") == source
    cluster.docker(source, "rm", "reader")

    cluster.swarm("m1", "volume", "migrate", "notes", destination)
    assert find_node(cluster, "notes") == destination
    assert run_in_task(cluster, "notes", describe) == before
    (kept,) = cluster.swarm(source, "volume", "ls", "-q", "--filter", "name=notes").stdout.split()
    assert kept.startswith("notes-moved-")
    assert (find_content(cluster, source, kept) / "a").read_text() == "kept\n"

    cluster.swarm("m1", "node", "drain", "--migrate-volumes", "--wait", destination)
    assert find_node(cluster, "notes") != destination
    assert run_in_task(cluster, "notes", describe) == before
    cluster.swarm("m1", "node", "update", "--availability", "active", destination)
    cluster.swarm("m1", "service", "rm", "notes")


def test_stack_is_converted_rolled_back_with_its_data_and_restored(cluster, tmp_path):
    """Its backups follow the volume through the conversion and a drain."""
    assert deploy(cluster, tmp_path, "one", "{labels: {swarm.backup.check: ls}}").returncode == 0
    set_directory_target(cluster, tmp_path)
    cluster.swarm("m1", "volume", "backup", "shop_data")
    assert "swarm volume convert shop_data" in deploy(cluster, tmp_path, "one", REPLICATED).stderr
    cluster.swarm("m1", "volume", "convert", *OPTIONS, "shop_data")
    assert cluster.api("m1", "GET", "/volumes/shop_data")["Labels"]["swarm.backup.check"] == "ls"
    assert deploy(cluster, tmp_path, "one", REPLICATED).returncode == 0
    owner, standby = wait_for_copies(cluster, "shop_data")

    assert deploy(cluster, tmp_path, "bad", REPLICATED).returncode == 0
    assert "bad" in run_in_task(cluster, "shop_db", "cat /data/log")
    cluster.swarm("m1", "stack", "rollback", "--volumes", "--wait", "shop")
    assert set(run_in_task(cluster, "shop_db", "cat /data/log").split()) == {"one"}
    assert len(list_snapshots(cluster, "shop_data", "replaced")) == 1

    cluster.swarm("m1", "run", "-p", "shop", "db", "sh", "-c", "echo last > /data/note")
    cluster.swarm("m1", "node", "drain", "--wait", owner)
    assert find_node(cluster, "shop_db") == standby
    assert run_in_task(cluster, "shop_db", "cat /data/note") == "last"
    cluster.swarm("m1", "node", "update", "--availability", "active", owner)

    tasks = list_running(cluster, "shop_db")
    cluster.swarm("m1", "volume", "backup", "shop_data")
    assert list_running(cluster, "shop_db") == tasks
    assert [backup["PauseSeconds"] for backup in list_backups(cluster, "shop_data")] == [0, 0]
    run_in_task(cluster, "shop_db", "rm /data/note")
    cluster.swarm("m1", "volume", "restore", "shop_data")
    assert run_in_task(cluster, "shop_db", "cat /data/note") == "last"

    cluster.swarm("m1", "volume", "update", "--opt", "size=512M", "shop_data")
    blocks = "echo $(($(stat -f -c '%b * %S' /data) >> 20))"
    wait_for(lambda: run_in_task(cluster, "shop_db", blocks) == "512", "the volume has grown")
    cluster.swarm("m1", "backup-target", "rm")
    cluster.swarm("m1", "stack", "rm", "--wait", "shop")
    cluster.docker("m1", "volume", "rm", "shop_data")
    cluster.swarm("m1", "volume", "trash", "purge", "--force", "shop_data")
    states = [cluster.host(name).state / "replicas" for name in (owner, standby)]
    wait_for(lambda: not [path for state in states for path in state.glob("*/")], "copies are gone")


def test_team_has_the_driver_within_its_quota_and_no_other_volume(cluster):
    """It uses the stock client."""
    needs.program("docker")
    cluster.swarm("m1", "collection", "create", SHOP, "--quota-volumes", "600M")
    cluster.swarm(
        "m1", "volume", "create", "-d", "replicated", *OPTIONS, "--opt", "copies=1", "admin"
    )
    ada = user(cluster, "ada", "restricted-control", SHOP)
    create = ("volume", "create", "-d", "replicated", *OPTIONS)
    ada(*create, "own")
    assert "quota exceeded" in ada.error(*create, "more")
    assert "unknown option" in ada.error(*create, "--opt", "device=/", "other")
    assert "other options" in ada.error(*create, "--opt", "copies=1", "own")
    run = ("m1", "create", "--volume", "own:/data", "web:1")
    assert "only a service can mount it" in cluster.docker(*run, check=False).stderr
    assert ada("volume", "ls", "-q") == "own"
    assert sorted(wait_for_copies(cluster, "own")) == ["w1", "w2"]
    assert "no such volume" in ada.error("volume", "inspect", "admin").lower()
    mount = ("--mount", "source=admin,target=/data")
    assert "is taken" in ada.error("service", "create", "-d", "--name", "thief", *mount, "web:1")
    change = {"Name": "own", "Node": "w1"}
    assert "volume.migrate" in ada.api("POST", "/replication/v1/volumes/migrate", change)["message"]
    assert ada.api("POST", "/replication/v1/volumes/snapshot", change | {"Snapshot": "s1"}) == "s1"
    hidden = ada.api("POST", "/replication/v1/volumes/snapshot", {"Name": "admin"})
    assert "no replicated volume" in hidden["message"]
    ada("volume", "rm", "own")
    cluster.swarm("m1", "volume", "rm", "admin")


def test_former_owner_takes_an_increment_that_clones_from_its_own_snapshot(cluster):
    """Version 6.2 of btrfs would not find that snapshot, and all would be sent again."""
    options = ("--opt", "size=256M", "--opt", "interval=1h")
    cluster.swarm("m1", "volume", "create", "-d", "replicated", *options, "clones")
    first, second = wait_for_copies(cluster, "clones")
    data = find_content(cluster, "m1", f"clones?node={first}")
    cluster.host(first).exec("sh", "-c", f"head -c 1000000 /dev/urandom > {data}/a")
    digest = cluster.host(first).exec("md5sum", f"{data}/a").stdout.split()[0]
    cluster.swarm("m1", "volume", "migrate", "clones", second)
    wait_for_copies(cluster, "clones")
    moved = find_content(cluster, "m1", f"clones?node={second}")
    cluster.host(second).exec("sh", "-c", f"cd {moved} && cp --reflink=always a b && rm a")
    cluster.swarm("m1", "volume", "migrate", "clones", first)
    assert cluster.host(first).exec("md5sum", f"{data}/b").stdout.split()[0] == digest
    assert "did not find" not in cluster.host(second).log.read_text()


def test_hanging_owner_is_fenced_before_its_copy_is_promoted(cluster):
    """Its task runs on, and keeps what it writes meanwhile as a snapshot."""
    cluster.swarm("m1", "volume", "create", "-d", "replicated", *OPTIONS, "db")
    cluster.swarm(
        *("m1", "service", "create", "--name", "db", "--no-resolve-image"),
        *("--constraint", "node.role==worker", "--publish", "mode=host,published=8080,target=80"),
        *("--mount", "source=db,target=/www", "web:1"),
    )
    run_in_task(cluster, "db", "echo sent > /www/note")
    cluster.swarm("m1", "volume", "snapshot", "create", "db", "mark")
    wait_for(lambda: len(list_snapshots(cluster, "db", "manual")[0]["Nodes"]) == 2, "it is sent")
    wait_for(lambda: "m1" not in wait_for_copies(cluster, "db"), "the copies are on the workers")
    owner, standby = wait_for_copies(cluster, "db")

    def fetch(host):
        url = f"http://{cluster.host(host).address}:8080/note"
        command = cluster.lab.outside(["curl", "-s", "--noproxy", "*", "-m", "1", url])
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    wait_for(lambda: fetch(owner) == "sent\n", "the owner answers")
    assert "is not down" in cluster.swarm("m1", "volume", "promote", "-f", "db", check=False).stderr
    daemon, content = cluster.host(owner).daemon, find_content(cluster, owner, "db")
    os.kill(daemon.pid, signal.SIGSTOP)
    try:
        with open(f"/proc/{daemon.pid}/root{content}/unsent", "w") as file:  # noqa: PTH123 -- its mounts
            file.write("late")
        problems = wait_for(
            lambda: [p for p in inspect_volume(cluster, "db")["Problems"] if "is down" in p],
            "a problem",
        )
        assert "has no max-loss" in problems[0]
        cluster.swarm("m1", "volume", "promote", "--max-loss", "5m", "db")
        assert fetch(owner) == ""
        wait_for(lambda: fetch(standby) == "sent\n", "the new owner answers")
    finally:
        os.kill(daemon.pid, signal.SIGCONT)
    assert wait_for_copies(cluster, "db") == [standby, owner]
    (unsent,) = wait_for(lambda: list_snapshots(cluster, "db", "unsent"), "the unsent writes")
    assert f"--snapshot {unsent['Name']} db" in cluster.swarm("m1", "doctor", check=False).stdout
    cluster.swarm(
        "m1", "volume", "clone", "--snapshot", unsent["Name"], "--opt", "copies=1", "db", "rescue"
    )
    create_service(cluster, "rescue", "")
    assert run_in_task(cluster, "rescue", "cat /data/unsent") == "late"
