"""Power cuts under PostgreSQL and MariaDB on replicated volumes, with both kernels.

Unlike a lab of namespaces, a VM loses what it has not flushed. Each host owns one of the databases
and is the standby of the other. SWARM_POWER_CUTS is the number of cuts.
"""

import contextlib
import os
import time

import pytest

from lab.lab import Lab
from tests.long.failovers.database import Control, Database
from tests.long.vm.cluster import HOSTS

CUTS = int(os.environ.get("SWARM_POWER_CUTS", "10"))
HEARTBEAT_SECONDS = 5
KINDS = ("postgres", "mariadb")
MAX_LOSS_SECONDS = 120
OPTIONS = ("size=1G", "interval=5s", f"max-loss={MAX_LOSS_SECONDS}s")
WRITING_SECONDS = 12


@pytest.fixture
def control(installed):
    """The cluster's manager. An emulated node that starts a database misses default heartbeats."""
    manager = Control(Lab(installed.name))
    former = manager.get("/swarm")["Spec"]["Dispatcher"]["HeartbeatPeriod"]
    manager.swarm("update", f"--dispatcher-heartbeat={HEARTBEAT_SECONDS}s")
    yield manager
    manager.swarm("update", f"--dispatcher-heartbeat={former}ns")


@pytest.fixture
def databases(control, tmp_path):
    """Both databases, which are being written to."""
    control.import_image(tmp_path, KINDS)
    found = [Database(control, kind) for kind in KINDS]
    with contextlib.ExitStack() as cleanup:
        for database in found:
            database.create_volume(*OPTIONS)
            cleanup.callback(control.swarm, "volume", "rm", database.name)
            cleanup.callback(control.swarm, "service", "rm", database.name)
            database.create_service()
        for database in found:
            database.wait_until_sent()
            cleanup.enter_context(database.client.write())
        yield found


def move(control, database, host):
    """Make a host the owner, which also shows that its copy has survived the last cut."""
    if next(iter(database.wait_for_copies())) != host:
        control.swarm("volume", "migrate", database.name, host)
        assert database.verify() == (0, 0.0)
        database.wait_for_copies()


def test_power_cut_loses_no_more_than_the_last_commits_of_a_promoted_volume(control, databases):
    """Only the worker's database is promoted. The manager's starts again from its own disk."""
    for number in range(CUTS):
        victim = HOSTS[(number + 1) % 2]
        owned = dict(zip(HOSTS, databases[:: 1 if number % 4 < 2 else -1], strict=True))
        for host, database in owned.items():
            move(control, database, host)
        time.sleep(WRITING_SECONDS)
        last = {database: database.wait_for_commit() for database in databases}
        control.lab.kill(victim)
        if victim == "w1":
            assert owned["w1"].wait_for_commit(other_than=last[owned["w1"]].task).node == "m1"
        control.lab.start(victim)
        control.wait_for(control.is_whole)
        for host, database in owned.items():
            database.wait_for_copies()
            count, seconds = database.verify()
            print(f"cut {number + 1} of {victim}: {database.name} of {host} lost {count} commits")
            if count:
                assert host == victim == "w1"
                assert seconds <= database.read_reported_loss() <= MAX_LOSS_SECONDS
            database.remove_unsent(is_expected=count > 0)
