"""Real backups to an SFTP server that is slow, away or full, and the return to a former target."""

import contextlib
import errno
import os
import time

import pytest

from tests.integration.backups.conftest import (
    create_service,
    find_content,
    is_busy,
    list_backups,
    run_cluster,
    wait_for,
)
from tests.support import needs
from tests.support.relays import Relay
from tests.support.repetitions import choose_cases
from tests.support.sshd import HOME, USER, SFTPServer

pytestmark = [pytest.mark.integration, pytest.mark.long]

PORT, MIB = 2222, 1 << 20
URL = f"sftp://{USER}@127.0.0.1:{PORT}{HOME}/prod"
COUNTER = "while :; do echo >> /data/count; usleep 20000; done &"


class CountingRelay(Relay):
    """Also counts what has passed."""

    passed_bytes = 0

    def _count(self, size):
        self.passed_bytes += size
        super()._count(size)


class Site:
    """A manager and a worker, whose target has 400 MiB."""

    def __init__(self, cluster, server, relay, directory):
        self.cluster, self.server, self.relay, self.directory = cluster, server, relay, directory

    def swarm(self, *arguments, check=True):
        """Run a command on the manager."""
        return self.cluster.swarm("m1", *arguments, check=check)

    def set_target(self, *options, check=True):
        """Set the SFTP server as the target."""
        given = ("--ssh-key", self.server.key, "--recipient", self.directory / "key.pub", *options)
        return self.swarm("backup-target", "set", URL, *given, check=check)

    def start_backup(self, name):
        """Queue a backup when no job runs, and return its ID."""
        self.await_jobs()
        return self.cluster.api("m1", "POST", "/backups/v1/volumes/backup", {"Name": name})["ID"]

    def get_job(self, job_id):
        """Return a job."""
        return next(
            j for j in self.cluster.api("m1", "GET", "/backups/v1/jobs") if j["ID"] == job_id
        )

    def await_jobs(self):
        """Wait until no job runs."""
        wait_for(lambda: not is_busy(self.cluster), "the jobs have ended", 300)

    def list_packs(self, name):
        """Return the complete packs of a volume."""
        return list(self.server.home.glob(f"prod/repositories/{name}-*/data/*/[0-9a-f]*"))

    def measure_free(self):
        """Return the target's free bytes."""
        found = os.statvfs(self.server.home)
        return found.f_bavail * found.f_frsize

    def fill(self):
        """Leave the target no free byte."""
        with (self.server.home / "filler").open("ab", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(MIB))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise

    def read_copy(self, name, file, *options):
        """Return a file of a volume's last backup."""
        copy = f"copy-{os.urandom(4).hex()}"
        self.swarm("volume", "restore", name, "--to", copy, *options)
        return (find_content(self.cluster, "w1", copy) / file).read_bytes()

    @contextlib.contextmanager
    def run_service(self, name, script=""):
        """Provide the volume of a new service, and remove its backups afterwards."""
        create_service(self.cluster, name, "w1", script)
        try:
            yield find_content(self.cluster, "w1", name)
        finally:
            self.relay.resume()
            (self.server.home / "filler").unlink(missing_ok=True)
        self.swarm("service", "rm", name)
        self.swarm("volume", "rm-backups", "--force", name)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A cluster with its target."""
    needs.root()
    with contextlib.ExitStack() as stack:
        (server := SFTPServer(directory := tmp_path_factory.mktemp("days"), 400 * MIB)).start()
        stack.callback(server.stop)
        cluster = stack.enter_context(run_cluster("days", 1, 1))
        relay = stack.enter_context(CountingRelay([cluster.host("m1")], PORT, server.port))
        cluster.swarm("m1", "backup-key", directory / "key")
        (made := Site(cluster, server, relay, directory)).set_target()
        yield made


@pytest.mark.repeated
@pytest.mark.parametrize("seconds", choose_cases([15], [300]))
def test_outage_delays_a_backup_and_a_restore(site, seconds):
    """Each says what it waits for."""
    with site.run_service(name := f"away{seconds}") as content:
        (content / "file").write_bytes(data := os.urandom(100 * MIB))
        restore = ("m1", "POST", "/backups/v1/volumes/restore", {"Name": name})
        for start in (lambda: site.start_backup(name), lambda: site.cluster.api(*restore)["ID"]):
            site.await_jobs()
            site.relay.budget_bytes, job = 50 * MIB, start()
            wait_for(lambda: not site.relay.flowing.is_set(), "half of it has passed", 120)
            with site.relay.down():
                time.sleep(seconds)
                wait_for(
                    lambda job=job: "waiting, since" in site.get_job(job)["Message"], "a reason"
                )
            site.await_jobs()
            assert site.get_job(job)["State"] == "done", site.get_job(job)["Message"]
        assert (content / "file").read_bytes() == data


def test_next_backup_uses_what_a_failed_one_has_sent(site):
    """The folders of a NAS disturb neither the repair nor the prune."""
    with site.run_service("resumed") as content:
        (content / "file").write_bytes(data := os.urandom(200 * MIB))
        site.set_target("--stall-timeout", "15s")
        job = site.start_backup("resumed")
        wait_for(lambda: len(site.list_packs("resumed")) >= 3, "some packs have arrived", 120)
        with site.relay.down():
            site.await_jobs()
        assert "the backup target has failed" in site.get_job(job)["Message"]
        site.set_target("--stall-timeout", "30m")
        for folder in site.server.home.glob("prod/repositories/resumed-*/*/"):
            (folder / "@eaDir").mkdir(0o700)
        arrived, before = (
            sum(p.stat().st_size for p in site.list_packs("resumed")),
            site.relay.passed_bytes,
        )
        site.swarm("volume", "backup", "resumed")
        assert site.relay.passed_bytes - before < len(data) - arrived + 10 * MIB
        assert site.read_copy("resumed", "file") == data
        site.await_jobs()
        assert (
            site.cluster.api("m1", "GET", "/backups/v1/volumes?name=resumed")[0]["Problems"] == []
        )
        for folder in site.server.home.glob("prod/repositories/resumed-*/*/@eaDir"):
            folder.rmdir()


def test_task_runs_while_the_changes_cross_the_network(site):
    """The link stands still in the middle of them."""
    with site.run_service("frozen", COUNTER) as content:
        (content / "first").write_bytes(os.urandom(20 * MIB))
        site.await_jobs()
        site.relay.budget_bytes, job = 5 * MIB, site.start_backup("frozen")
        wait_for(lambda: not site.relay.flowing.is_set(), "the first pass uploads")
        (content / "a-later").write_bytes(data := os.urandom(40 * MIB))
        site.relay.budget_bytes = 25 * MIB
        site.relay.flowing.set()
        wait_for(lambda: not site.relay.flowing.is_set(), "the changes are uploaded")
        size = (content / "count").stat().st_size
        wait_for(lambda: (content / "count").stat().st_size > size + 50, "the task runs")
        wait_for(lambda: "sending the changes" in site.get_job(job)["Message"], "the step")
        site.relay.resume()
        site.await_jobs()
        assert "tasks paused for" in site.get_job(job)["Message"]
        assert site.read_copy("frozen", "a-later") == data


def test_full_target_is_freed_by_a_deletion_and_by_a_lower_keep(site):
    """A backup that does not fit deletes nothing that the label keeps."""
    with site.run_service("full") as content:
        for _ in range(4):
            (content / "file").write_bytes(data := os.urandom(30 * MIB))
            site.swarm("volume", "backup", "full")
        site.await_jobs()
        site.fill()
        site.swarm(
            "volume",
            "rm-backups",
            "-f",
            "--id",
            list_backups(site.cluster, "full")[-1]["ID"],
            "full",
        )
        wait_for(lambda: site.measure_free() > 25 * MIB, "there is room", 120)
        site.await_jobs()
        site.fill()
        (content / "file").write_bytes(data := os.urandom(30 * MIB))
        assert "swarm.backup.keep" in site.swarm("volume", "backup", "full", check=False).stderr
        assert len(list_backups(site.cluster, "full")) == 3
        site.cluster.docker("w1", "volume", "create", "--label", "swarm.backup.keep=last=1", "full")
        site.swarm("volume", "backup", "full")
        assert site.read_copy("full", "file") == data
        assert "no damage" in site.swarm("backup-target", "verify").stdout


def test_volumes_of_one_task_share_a_moment_after_one_has_made_room(site):
    """The other would have fitted. A verification needs no room."""
    second = "source=pair-log,target=/log"
    create_service(site.cluster, "pair", "w1", "", "--mount", second)
    file = find_content(site.cluster, "w1", "pair-log") / "file"
    for _ in range(3):
        file.write_bytes(os.urandom(12 * MIB))
        site.swarm("volume", "backup", "pair")
    site.await_jobs()
    site.fill()
    assert "no damage" in site.swarm("backup-target", "verify").stdout
    site.await_jobs()
    site.fill()
    os.truncate(filler := site.server.home / "filler", filler.stat().st_size - 2 * MIB)
    file.write_bytes(os.urandom(12 * MIB))
    site.cluster.docker("w1", "volume", "create", "--label", "swarm.backup.keep=last=1", "pair-log")
    assert "together with pair-log" in site.swarm("volume", "backup", "pair").stdout
    filler.unlink()
    site.swarm("service", "rm", "pair")


def test_cluster_returns_to_a_former_target_that_is_full(site):
    """The backups of each are listed while it is set. Each keeps its recipient."""
    (other := site.directory / "other").mkdir()
    with site.run_service("left") as content:
        (content / "file").write_text("orders")
        site.swarm("backup-target", "run")
        site.await_jobs()
        site.fill()
        site.swarm("backup-key", other_key := site.directory / "other.key")
        site.swarm(
            "backup-target",
            "set",
            other,
            "--accept=same-disk",
            "--force",
            "--recipient",
            f"{other_key}.pub",
        )
        (content / "file").write_text("mistake")
        site.swarm("backup-target", "run")
        site.await_jobs()
        assert f"Former:    {URL}" in site.swarm("backup-target", "inspect").stdout
        assert "use --force" in site.set_target(check=False).stderr
        site.set_target("--force")
        assert site.read_copy("left", "file") == b"orders"
        site.await_jobs()
        site.swarm("backup-target", "set", other, "--accept=same-disk", "--force")
        assert site.read_copy("left", "file") == b"mistake"
        for record in other.glob("records/*"):
            site.swarm("backup-target", "password", "--identity", other_key, record)


def test_private_key_opens_no_target_of_another_cluster(site, tmp_path):
    """One key may serve both."""
    key = site.directory / "key"
    site.await_jobs()
    site.swarm(
        "backup-target",
        "set",
        tmp_path,
        "--accept=same-disk",
        "--force",
        "--recipient",
        f"{key}.pub",
    )
    site.swarm("backup-target", "run")
    with run_cluster("other", 1, 0) as cluster:
        options = ("--recipient", f"{key}.pub", "--identity", key, "--force")
        refused = cluster.swarm("m1", "backup-target", "set", tmp_path, *options, check=False)
    assert "the backups of another cluster" in refused.stderr
    site.swarm("backup-target", "run")
