"""Backups of busy databases to an SFTP server while things fail, and the restore of each."""

import contextlib
import errno
import os
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from tests.integration.backups.conftest import list_backups, run_cluster
from tests.long.restores.databases import Databases
from tests.support import needs
from tests.support.relays import Relay
from tests.support.sshd import HOME, USER, SFTPServer
from tests.support.storagelab import until

PORT = 2222
TARGET_BYTES = 512 << 20
JOB_SECONDS_MAX = 600
FAULT_SECONDS_MAX = 12


class Trial:
    """A cluster whose worker has the databases, and what has become of the backups."""

    def __init__(self, cluster, stack, server, relay, rng):
        self._cluster, self._stack, self._server, self._relay = cluster, stack, server, relay
        self._rng = rng
        self._confirmed, self._seconds = {}, {}
        self.outcomes = Counter()
        self.faults = {
            "worker's daemon killed": lambda: self._kill("w1", cluster.lab.kill_daemon),
            "leader killed": lambda: self._kill(self._find_leader(), cluster.lab.kill_daemon),
            "target full": self._fill_target,
            "worker cut off": lambda: self._cut("w1"),
            "leader cut off": lambda: self._cut(self._find_leader()),
            "target cut off": relay.down,
            "worker's power cut": lambda: self._kill("w1", cluster.lab.kill),
        }

    def _find_leader(self):
        def find():
            nodes = self._cluster.nodes("m1").items()
            return [name for name, node in nodes if node.get("ManagerStatus", {}).get("Leader")]

        return until(find)[0]

    @contextlib.contextmanager
    def _kill(self, host, kill):
        kill(host)
        yield
        self._cluster.lab.start(host)

    @contextlib.contextmanager
    def _cut(self, host):
        self._cluster.lab.cut(host)
        yield
        self._cluster.lab.heal()

    @contextlib.contextmanager
    def _fill_target(self):
        """Leave so little room that an upload ends in its middle."""
        with (filler := self._server.home / "filler").open("wb", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(1 << 20))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
            os.ftruncate(file.fileno(), file.tell() - self._rng.choice((0, 4096, 8192, 32768)))
        yield
        filler.unlink()

    def _find_result(self, job_id):
        for job in self._cluster.api("m1", "GET", "/backups/v1/jobs"):
            if job["ID"] == job_id and job["State"] in {"done", "failed"}:
                return job
        return None

    def _is_whole(self):
        return all(
            node["Status"]["State"] == "ready"
            and node.get("ManagerStatus", {}).get("Reachability", "reachable") == "reachable"
            for node in self._cluster.nodes("m1").values()
        )

    def back_up(self, database, fault="", seconds_max=FAULT_SECONDS_MAX):
        """Back up a database, with a fault at a random moment."""
        confirmed, began = self._stack.count_confirmed(database), time.monotonic()
        request = ("m1", "POST", "/backups/v1/volumes/backup", {"Name": database.name})
        job_id = until(lambda: self._cluster.api(*request))["ID"]
        if fault:
            time.sleep(self._rng.uniform(0, self._seconds.get(database.method, 3)))
            with self.faults[fault]():
                time.sleep(self._rng.uniform(0, seconds_max))
                if fault == "target full":  # It would often pass between two uploads.
                    until(lambda: self._find_result(job_id), JOB_SECONDS_MAX)
        job = until(lambda: self._find_result(job_id), JOB_SECONDS_MAX)
        print(f"{database.key}, {fault or 'no fault'}: {job['State']}: {job['Message']}")
        if not fault:
            self._seconds[database.method] = time.monotonic() - began
        if job["State"] == "done":
            self._confirmed[job["BackupID"]] = confirmed
        self.outcomes[fault or "no fault", job["State"]] += 1
        until(self._is_whole)
        self._stack.wait_until_writing()

    def restore_all(self, databases):
        """Check every backup that is listed as good; return their number."""
        listed = {
            backup["ID"]: database
            for database in databases
            for backup in list_backups(self._cluster, database.name)
            if not backup["Flaw"]
        }
        assert set(self._confirmed) <= set(listed)
        # In a mixed order, since those of one volume wait for each other.
        with ThreadPoolExecutor(2) as pool:
            order = self._rng.sample(sorted(listed), len(listed))
            return len(list(pool.map(lambda key: self._restore(listed[key], key), order)))

    def _restore(self, database, backup_id):
        copy = f"copy-{backup_id[:12]}"
        self._cluster.swarm(
            "m1", "volume", "restore", database.name, "--id", backup_id, "--to", copy
        )
        count = self._stack.check_volume(database, copy)
        print(f"{database.key}: backup {backup_id[:12]} has {count} transactions")
        assert count >= self._confirmed.get(backup_id, 1)
        self._cluster.swarm("w1", "volume", "rm", copy)


@contextlib.contextmanager
def run_trial(directory, databases, rng, managers=3):
    """Provide a cluster with a target, whose databases are being written to."""
    needs.root()
    with contextlib.ExitStack() as cleanup:
        (server := SFTPServer(directory, TARGET_BYTES)).start()
        cleanup.callback(server.stop)
        cluster = cleanup.enter_context(run_cluster("restore", managers, 1))
        hosts = [cluster.host(f"m{number + 1}") for number in range(managers)]
        relay = cleanup.enter_context(Relay(hosts, PORT, server.port))
        (stack := Databases(cluster, directory, databases)).deploy()
        cluster.swarm("m1", "backup-key", directory / "key")
        cluster.swarm(
            *("m1", "backup-target", "set", f"sftp://{USER}@127.0.0.1:{PORT}{HOME}/prod"),
            *("--ssh-key", server.key, "--recipient", directory / "key.pub"),
        )
        stack.wait_until_writing()
        yield cluster, stack, Trial(cluster, stack, server, relay, rng)
