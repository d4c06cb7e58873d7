"""Moves and failures under PostgreSQL, each followed by the checks of what it may lose."""

import contextlib
import os
import re
import signal
import statistics
import time
from collections import defaultdict
from pathlib import Path

from proto.volumes.replication.leases import LEASE_SECONDS
from tests.integration.backups.conftest import run_cluster
from tests.long.failovers.database import Control, Database
from tests.support import needs

MAX_LOSS_SECONDS = 30
OPTIONS = ("size=1G", "interval=2s", f"max-loss={MAX_LOSS_SECONDS}s")
HOLD_SECONDS = 2 * LEASE_SECONDS
"""How long a fault lasts that need not cause a promotion."""
WORKERS = {"w1", "w2"}


class Trial:
    """A cluster with the database, and what its steps have caused.

    Attributes:
        results: for each kind of step, the longest pause and the seconds lost, each time.
    """

    def __init__(self, control, database, rng):
        self._control, self._lab, self._database, self._rng = control, control.lab, database, rng
        self.results = defaultdict(list)
        self.moves = {
            "migrate to the standby": lambda: self._migrate(self._standby),
            "migrate to another node": lambda: self._migrate(rng.choice(self._list_others())),
            "drain": self._drain,
            "owner's reboot": lambda: self._lab.reboot(self._owner),
        }
        self.failures = {
            "owner's power cut": self._cut_power,
            "power cut of an owner that leads": self._cut_power,
            "owner cut off from all": lambda: self._cut(()),
            "owner cut off from the managers": lambda: self._cut(control.managers),
            "owner cut off from the leader": lambda: self._cut([control.find_leader()]),
            "owner's daemon hangs": self._stop_daemon,
        }
        self.disturbances = {
            "quorum lost": self._lose_quorum,
            "owner's daemon restarted": lambda: self._restart_daemon(self._owner),
            "standby's daemon restarted": lambda: self._restart_daemon(self._standby),
            "standby's reboot": self._shut_down_standby,
        }
        self._full_bytes = self._settle()[self._standby]["UsedBytes"]

    def _settle(self):
        self._control.wait_for(self._control.is_whole)
        self._owner, self._standby = copies = self._database.wait_for_copies()
        return copies

    def _list_others(self):
        return [host for host in self._control.hosts if host not in {self._owner, self._standby}]

    def _begin(self):
        """Wait for a random moment of the interval; return a commit."""
        time.sleep(self._rng.uniform(0, 2))
        return self._database.wait_for_commit()

    def _record(self, name, first, count=0, seconds=0.0):
        pause = self._database.measure_pause(first)
        self.results[name].append((pause, seconds))
        route = f"{first.node} to {self._database.client.commits[-1].node}"
        print(f"{name}, {route}: pause {pause:.1f} s, {count} commits of {seconds:.1f} s lost")

    def _check_return(self, former, copies):
        if former == self._standby:
            assert copies[former]["SentBytes"] < self._full_bytes / 2

    # --- moves ---

    def move(self, name, action=None):
        """Move the volume, which loses nothing."""
        first = self._begin()
        (action or self.moves[name])()
        assert self._database.wait_for_commit(other_than=first.task).node != first.node
        self._check_return(first.node, self._settle())
        assert self._database.verify() == (0, 0.0)
        self._record(name, first)

    def _migrate(self, node):
        self._control.swarm("volume", "migrate", self._database.name, node)

    def _drain(self):
        self._control.swarm("node", "drain", "--wait", self._owner)
        self._control.swarm("node", "update", "--availability=active", self._owner)

    def _move_to(self, node):
        if node != self._owner:
            name = f"migrate to {'the standby' if node == self._standby else 'another node'}"
            self.move(name, lambda: self._migrate(node))

    def _move_to_workers(self):
        """Get both copies off the managers, which fail the service's constraint meanwhile."""
        if self._owner not in WORKERS:
            self._move_to(self._standby if self._standby in WORKERS else "w1")
        if self._standby not in WORKERS:
            self._update_managers("--label-add=barred=yes")
            self._control.wait_for(lambda: self._settle().keys() == WORKERS)
            self._update_managers("--label-rm=barred")

    def _update_managers(self, flag):
        for host in sorted(self._control.managers, key=self._standby.__eq__):
            self._control.swarm("node", "update", flag, host)

    # --- failures ---

    def fail(self, name):
        """Let the owner fail, which loses at most its last commits, and let it return."""
        database, leader = self._database, self._control.find_leader()
        if name == "power cut of an owner that leads":
            self._move_to(leader)
        elif name == "owner cut off from the managers":
            self._move_to_workers()
        elif name == "owner cut off from the leader" and self._owner == leader:
            self._move_to(self._standby)
        first = self._begin()
        self._control.avoided = {self._owner}
        with self.failures[name]():
            if name == "owner cut off from the leader":  # It may go on through another manager.
                time.sleep(HOLD_SECONDS)
                database.wait_for_commit()
            else:
                database.wait_for_commit(other_than=first.task)
                time.sleep(self._rng.uniform(0, 3))
        self._control.avoided = set()
        self._check_return(first.node, self._settle())
        count, seconds = database.verify()
        if count:
            assert seconds <= database.read_reported_loss() <= MAX_LOSS_SECONDS
        database.remove_unsent(is_expected=count > 0)
        self._record(name, first, count, seconds)

    @contextlib.contextmanager
    def _cut_power(self):
        self._lab.kill(self._owner)
        yield
        self._lab.start(self._owner)

    @contextlib.contextmanager
    def _cut(self, others):
        self._lab.cut(self._owner, others)
        yield
        self._lab.heal()

    @contextlib.contextmanager
    def _stop_daemon(self):
        daemon = self._lab.host(self._owner).daemon
        status = Path(f"/proc/{daemon.pid}/status").read_text()
        daemon.kill(signal.SIGSTOP)
        yield
        daemon.kill(signal.SIGCONT)
        # Its parent, nsenter, has stopped itself too.
        os.kill(int(re.search(r"PPid:\s+(\d+)", status)[1]), signal.SIGCONT)

    # --- what must not stop the database ---

    def disturb(self, name, seconds=HOLD_SECONDS):
        """Check that the same task answers during a disturbance and after it."""
        if name == "quorum lost":
            self._move_to_workers()
        first = self._begin()
        with self.disturbances[name]():
            time.sleep(seconds)
            assert self._database.wait_for_commit().task == first.task
        self._settle()
        assert self._database.verify() == (0, 0.0)
        assert self._database.wait_for_commit().task == first.task
        self._record(name, first)

    @contextlib.contextmanager
    def _lose_quorum(self):
        for host in (hosts := self._rng.sample(self._control.managers, 2)):
            self._lab.kill(host)
        yield
        for host in hosts:
            self._lab.start(host)

    @contextlib.contextmanager
    def _restart_daemon(self, host):
        self._lab.kill_daemon(host, "TERM")
        yield
        self._lab.start(host)

    @contextlib.contextmanager
    def _shut_down_standby(self):
        self._lab.host(self._standby).shut_down()
        self._lab.kill(self._standby)
        yield
        self._lab.start(self._standby)

    def print_summary(self):
        """Print a line for each kind of step."""
        for name, results in sorted(self.results.items()):
            pauses, losses = zip(*results, strict=True)
            print(
                f"{name}: {len(results)} times; pause {statistics.median(pauses):.1f} s,"
                f" at most {max(pauses):.1f} s; at most {max(losses):.1f} s lost"
            )
        print(f"{len(self._database.client.commits)} commits were acknowledged")


@contextlib.contextmanager
def run_trial(directory, rng, workers):
    """Provide a cluster of three managers, whose database is being written to."""
    needs.root()
    needs.program("btrfs")
    with run_cluster("failovr", 3, workers) as cluster:
        (control := Control(cluster.lab)).import_image(directory, ["postgres"])
        (database := Database(control, "postgres")).create_volume(*OPTIONS)
        database.create_service("--constraint=node.labels.barred!=yes")
        with database.client.write():
            trial = Trial(control, database, rng)
            try:
                yield trial
            finally:
                trial.print_summary()
