"""A service's volumes are backed up at one moment, and come back from one."""

import re

import pytest

from tests.integration.backups.conftest import (
    find_content,
    is_busy,
    list_backups,
    list_running,
    run_cluster,
    set_directory_target,
    wait_for,
)
from tests.integration.replication.conftest import OPTIONS
from tests.support import needs

pytestmark = [pytest.mark.integration, pytest.mark.long]

# At any moment the log is ahead by at most one line. Only the first task counts.
COUNTER = (
    "trap exit TERM; test -e /wal/n || while :; do echo >> /wal/n; echo >> /data/n; usleep 5000;"
    "done; sleep 86400 & wait"
)


def create_database(cluster, name, node, data=(), wal=(), *, script=COUNTER):
    """Run a service with the volumes NAME-data and NAME-wal, which get some backup labels."""
    mounts = (
        f"--mount=source={name}-{kind},target=/{kind}"
        + "".join(f",volume-label=swarm.backup.{label}" for label in labels)
        for kind, labels in (("data", data), ("wal", wal))
    )
    cluster.swarm(
        *("m1", "service", "create", "--detach", "--name", name, "--no-resolve-image", *mounts),
        *("--constraint", node, "--entrypoint", "sh", "web:1", "-c", script),
    )
    return wait_for(lambda: list_running(cluster, name), f"{name} runs")


def check_one_moment(cluster, host, data, wal):
    """Assert that two volumes have what the counter had written at one moment."""
    sizes = [(find_content(cluster, host, name) / "n").stat().st_size for name in (data, wal)]
    assert sizes[0] > 0
    assert sizes[1] - sizes[0] in {0, 1}


def restore_both(cluster, name, *options, host="m1"):
    """Restore a service's data, and then run the command that this prints for its log."""
    output = cluster.swarm(host, "volume", "restore", f"{name}-data", *options).stdout
    (command,) = re.findall(r"for the same moment: swarm ([^)]+)\)", output)
    cluster.swarm(host, *command.split())


def check_last_backups(cluster, name, node="w1", host="m1"):
    """Assert that the last backups of a service's volumes have one moment."""
    restore_both(cluster, name, "--to", name, host=host)
    check_one_moment(cluster, node, name, f"{name}-{name}-wal")


class TestOneCluster:
    """These share a lab, which ends before the next begins."""

    WORKER = "node.role==worker"

    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls, tmp_path_factory):
        """A manager and a worker with a target."""
        with run_cluster("moment", 1, 1) as cluster:
            set_directory_target(cluster, tmp_path_factory.mktemp("backups"))
            yield cluster

    def test_schedule_pauses_once_and_a_restore_changes_one_volume(self, cluster):
        """The task that was paused goes on."""
        labels = ["schedule=* * * * *"]
        tasks = create_database(cluster, "db", self.WORKER, labels, labels)
        wait_for(lambda: list_backups(cluster, "db-wal"), "the scheduled backup", 150)
        assert list_running(cluster, "db") == tasks
        first = list_backups(cluster, "db-data")[-1]["ID"]
        refusal = cluster.swarm("m1", "volume", "restore", "db-data", check=False).stderr
        assert "Run swarm service stop db," in refusal
        cluster.swarm("m1", "service", "scale", "db=0")
        size = (log := find_content(cluster, "w1", "db-wal") / "n").stat().st_size
        cluster.swarm("m1", "volume", "restore", "db-data", "--id", first)
        assert log.stat().st_size >= size
        restore_both(cluster, "db", "--id", first)
        check_one_moment(cluster, "w1", "db-data", "db-wal")
        cluster.swarm("m1", "service", "rm", "db")

    @pytest.mark.parametrize("method", ["stop", "pause"])
    def test_tasks_are_stopped_once(self, cluster, method):
        """It is enough that one of the volumes asks for that."""
        tasks = create_database(cluster, method, self.WORKER, [f"method={method}"], ["method=stop"])
        assert f"together with {method}-wal" in cluster.swarm("m1", "backup-target", "run").stdout
        wait_for(lambda: set(list_running(cluster, method)) - set(tasks), "the next task runs")
        assert len(cluster.swarm("m1", "service", "ps", "-q", method).stdout.split()) == 2
        check_last_backups(cluster, method)
        cluster.swarm("m1", "service", "rm", method)

    @pytest.mark.parametrize(("name", "kinds"), [("both", ("data", "wal")), ("mixed", ("wal",))])
    def test_replicated_volumes_share_the_moment(self, cluster, name, kinds):
        """The backup of one volume takes its partner along."""
        needs.program("btrfs")
        for kind in kinds:
            options = ("--driver", "replicated", *OPTIONS, "--opt", "copies=1")
            cluster.swarm("m1", "volume", "create", *options, f"{name}-{kind}")
        create_database(cluster, name, self.WORKER)
        cluster.swarm("m1", "volume", "backup", f"{name}-data")
        check_last_backups(cluster, name)
        cluster.swarm("m1", "service", "rm", name)

    def test_partner_that_exceeds_its_limit_fails_the_command(self, cluster):
        """The idle volume needs no second pass, so the tasks resume at once."""
        script = COUNTER.replace("echo >> /data/n;", "")
        create_database(cluster, "late", self.WORKER, wal=["max-pause=1ms"], script=script)
        failed = cluster.swarm("m1", "volume", "backup", "late-data", check=False)
        assert "was made, but without late-wal: its tasks resumed" in failed.stderr
        flaws = [list_backups(cluster, name)[0]["Flaw"] for name in ("late-data", "late-wal")]
        assert (failed.returncode, *map(bool, flaws)) == (1, False, True)
        cluster.swarm("m1", "service", "rm", "late")


def test_cluster_comes_back_from_one_moment_although_a_volume_has_failed_since(tmp_path):
    """The other volume's backups go on, and do not displace that moment."""
    with run_cluster("lost", 1, 1) as cluster:
        cluster.swarm("w1", "leave")
        create_database(cluster, "db", "node.role==manager", ["keep=last=1"])
        set_directory_target(cluster, tmp_path)
        cluster.swarm("m1", "backup-target", "run")
        wait_for(lambda: not is_busy(cluster), "the prunes have ended")
        (keys,) = tmp_path.glob("target/repositories/db-wal-*/keys")
        keys.rename(tmp_path / "hidden")
        keys.touch()  # A key that is merely lost would be written again.
        for _ in range(2):
            failed = cluster.swarm("m1", "volume", "backup", "db-data", check=False)
            assert "was made, but without db-wal" in failed.stderr
        backups = list_backups(cluster, "db-data")
        assert cluster.swarm("m1", "volume", "backup", "db-wal", check=False).returncode == 1
        assert (list_backups(cluster, "db-data"), len(backups)) == (backups, 2)
        cluster.lab.kill("m1")
        keys.unlink()
        (tmp_path / "hidden").rename(keys)
        source = ("--from", str(tmp_path / "target"), "--identity", str(tmp_path / "key"))
        assert "db-data on m1 has a newer backup" in cluster.swarm("w1", "restore", *source).stderr
        check_one_moment(cluster, "w1", "db-data", "db-wal")


def test_new_leader_takes_all_volumes_again(tmp_path):
    """The former one is killed when it has recorded only the first of them."""
    with run_cluster("leader", 3, 0) as cluster:
        create_database(cluster, "db", "node.hostname==m3")
        set_directory_target(cluster, tmp_path)
        cluster.swarm("m1", "volume", "backup", "--detach", "db-data")
        wait_for(lambda: list_backups(cluster, "db-wal"), "the first record")
        cluster.lab.kill_daemon("m1")
        arguments = ("m2", "volume", "backups", "-q", "db-data")
        wait_for(lambda: cluster.swarm(*arguments, check=False).stdout, "the backup", 120)
        check_last_backups(cluster, "db", "m3", "m2")
