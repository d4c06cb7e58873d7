"""Linked volumes share one moment on real nodes, and every whole copy can be used."""

import pytest

from tests.integration.backups.conftest import (
    create_service,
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

pytestmark = [pytest.mark.integration, pytest.mark.long]

# The log is never behind the data, and at most one line ahead. Each start notes the difference.
STACK = """
services:
  db:
    image: web:1
    init: true
    environment: [VERSION={version}]
    command:
      - sh
      - -c
      - |
        touch /wal/rows /data/rows
        echo $$(($$(wc -l </wal/rows) - $$(wc -l </data/rows))) $$(wc -l </data/rows) >/found
        cp /data/rows /wal/rows
        while :; do echo >>/wal/rows; echo >>/data/rows; sleep 0.002; done
    volumes: ["data:/data", "wal:/wal"]
    deploy:
      placement: {{constraints: [node.role==worker]}}
      update_config: {{monitor: 100ms}}
volumes:
  data: {{driver: replicated, driver_opts: {{size: 256M, interval: 1s, max-loss: 2m}}}}
  wal: {{driver: replicated, driver_opts: {{size: 256M, interval: 30s, max-loss: 2m}}}}
"""


@pytest.fixture(autouse=True)
def _require_btrfs():
    needs.root()
    needs.program("btrfs")


def check_moment(cluster, node):
    """Wait for the task on a node, and check the state from which it has started."""

    def read():
        listed = (
            "service",
            "ps",
            "--filter=desired-state=running",
            "--format={{.Node}}",
            "shop_db",
        )
        if cluster.swarm("m1", *listed).stdout.split() != [node]:
            return None
        return cluster.swarm("m1", "exec", "shop_db", "cat", "/found", check=False).stdout.split()

    ahead, rows = map(int, wait_for(read, f"the task runs on {node}", 120))
    assert ahead in {0, 1}
    assert rows > 0


def test_linked_volumes_share_a_moment_in_a_rollback_a_move_and_two_failovers(tmp_path):
    """The second returns to the former owner, and the other node keeps what that replaces."""
    with run_cluster("cuts", 1, 2) as cluster:
        for version in (1, 2):
            (file := tmp_path / "stack.yml").write_text(STACK.format(version=version))
            cluster.swarm(
                "m1", "stack", "deploy", "--resolve-image=never", "--wait", "-c", file, "shop"
            )
            second, first = wait_for_copies(cluster, "shop_wal")
        cluster.swarm("m1", "stack", "rollback", "--volumes", "--wait", "shop")
        check_moment(cluster, second)
        for _ in range(20):  # Some of these meet a pause.
            run_in_task(cluster, "shop_db", "true")

        cluster.swarm("m1", "volume", "migrate", "shop_data", first)
        check_moment(cluster, first)
        wait_for_copies(cluster, "shop_wal")
        wait_for(lambda: not inspect_volume(cluster, "shop_data")["Problems"], "a whole cut")
        cluster.host(first).cut_power()
        check_moment(cluster, second)

        run_in_task(cluster, "shop_db", "sync -f /data")
        cluster.host(second).cut_power()
        cluster.host(first).restart()
        cluster.host(first).start_daemon()
        wait_for(
            lambda: "outdated" in str(inspect_volume(cluster, "shop_data")["Problems"]),
            "the former owner offers its copy",
            120,
        )
        assert "is outdated" in cluster.swarm("m1", "volume", "promote", "-f", "shop_data").stdout
        cluster.host(second).restart()
        cluster.host(second).start_daemon()
        assert wait_for_copies(cluster, "shop_data") == [first, second]
        wait_for(
            lambda: (
                [second] in [s["Nodes"] for s in list_snapshots(cluster, "shop_data", "unsent")]
            ),
            "the replaced writes are kept",
        )


def test_copies_of_a_former_cluster_are_set_aside_and_adopted(tmp_path):
    """The former owner restores a backup, and the former standby begins a new cluster."""
    needs.program("restic")
    with run_cluster("adopt", 1, 1) as cluster:
        cluster.swarm("m1", "volume", "create", "-d", "replicated", *OPTIONS, "db")
        wait_for_copies(cluster, "db")
        cluster.swarm("m1", "volume", "migrate", "db", "m1")
        create_service(cluster, "db", "")
        run_in_task(cluster, "db", "echo saved >/data/note")
        set_directory_target(cluster, tmp_path)
        cluster.swarm("m1", "backup-target", "run")
        run_in_task(cluster, "db", "echo later >/data/note")
        for name in ("one", "two"):  # The second proves that a round has begun after the write.
            cluster.swarm("m1", "volume", "snapshot", "create", "db", name)
            wait_for(
                lambda: all(len(s["Nodes"]) == 2 for s in list_snapshots(cluster, "db", "manual")),
                "it is sent",
            )
        for host in ("w1", "m1"):
            assert "swarm volume adopt" in cluster.swarm(host, "leave", "--force").stderr

        cluster.swarm(
            "m1", "restore", "--from", tmp_path / "target", "--identity", tmp_path / "key"
        )
        assert run_in_task(cluster, "db", "cat /data/note") == "saved"
        (left,) = cluster.swarm("m1", "volume", "ls", "-q", "--filter=name=db-left").stdout.split()
        cluster.swarm("m1", "volume", "adopt", "--collection=/", left, "rescue")
        create_service(cluster, "rescue", "")
        assert run_in_task(cluster, "rescue", "cat /data/note") == "later"
        assert len(list_snapshots(cluster, "rescue", "manual")) == 2

        cluster.swarm("w1", "init", "--advertise-addr", cluster.host("w1").address)

        def is_reported():
            return "former cluster: db" in cluster.swarm("w1", "doctor", check=False).stdout

        wait_for(is_reported, "the doctor names the copy")
        assert (
            "last written" in cluster.swarm("w1", "volume", "adopt", "--collection=/", "db").stdout
        )
        mount = "--mount=source=db,target=/data"
        created = cluster.swarm(
            "w1", "service", "create", "--name=db", "--no-resolve-image", mount, "web:1"
        )
        assert "cannot fail over" in created.stderr
        assert cluster.swarm("w1", "exec", "db", "cat", "/data/note").stdout == "later\n"
        wait_for(lambda: not is_reported(), "the copy is no leftover any more", 120)
