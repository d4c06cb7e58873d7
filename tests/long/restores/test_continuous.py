"""Restores of real PostgreSQL to any moment. `SWARM_MOMENTS` says how many are drawn."""

import os
import random
import re
import signal
import time
from pathlib import Path

import pytest

from tests.integration.access.teams import user
from tests.integration.backups.conftest import (
    is_busy,
    list_backups,
    run_cluster,
    set_directory_target,
    wait_for,
)
from tests.integration.replication.conftest import wait_for_copies
from tests.long.restores.commits import Database, format_moment
from tests.support.databases.images import POSTGRES_15, POSTGRES_18

MOMENTS = int(os.environ.get("SWARM_MOMENTS", "25"))
SLOTS = "SELECT count(*) FROM pg_replication_slots"
LIMIT = "SHOW max_slot_wal_keep_size"
# Holds the psql of a round before or after its work, while the file that names this step exists.
GATE = """#!/bin/sh
statements=$(cat)
case $statements in *slot_advance*) step=hold ;; *) step=query ;; esac
pass() { while [ -e /dev/shm/$1-$step ]; do : >/dev/shm/reached; sleep 0.1; done; }
pass before
printf '%s\\n' "$statements" | /usr/lib/postgresql/15/bin/psql "$@" || exit
pass after
"""
both_versions = pytest.mark.parametrize("image", [POSTGRES_15, POSTGRES_18], ids=["15", "18"])


def start(cluster, directory, image, **options):
    """Return a database whose log is shipped."""
    database = Database(cluster, directory, image, hosts=options.pop("hosts", None))
    database.import_image()
    set_directory_target(cluster, directory)
    database.deploy(**options)
    database.commit()
    wait_for(database.list_periods, "the chain has its backup", 120)
    return database


def list_log(directory):
    """Return the files of the log in the target, oldest first."""
    return sorted((directory / "target/logs").glob("*/[!.]*"), key=lambda path: path.suffix)


@both_versions
def test_random_moments_have_exactly_their_commits(tmp_path, image):
    """Two backups and a checkpoint happen meanwhile, and the last moments have no later commit."""
    with run_cluster("moments", 1, 0) as cluster:
        database = start(cluster, tmp_path, image, command=["postgres", "-N", "300"])
        first = database.wait_until_stored()
        with database.write():
            for statement in ("CHECKPOINT", "SELECT pg_switch_wal()"):
                time.sleep(8)
                database.query(statement)
                database.swarm("volume", "backup", database.name)
            time.sleep(8)
        time.sleep(2)
        last = time.time()
        assert database.wait_until_stored() == first
        for moment in (last, *(random.uniform(first, last) for _ in range(MOMENTS - 1))):
            database.check_rows(database.restore_copy(moment), moment)


@both_versions
def test_mistake_is_undone_in_place_and_the_log_goes_on(tmp_path, image):
    """The former history stays restorable, a drill replays, and a gap changes nothing."""
    with run_cluster("undo", 1, 0) as cluster:
        database = start(cluster, tmp_path, image, interval="1s")
        database.deploy("1h")
        swarm, name = database.swarm, database.name
        database.commit()
        good = time.time()
        database.commit()
        doomed = time.time()
        database.query("DROP TABLE commits")
        done = swarm("volume", "restore", "--at", format_moment(good), name)
        second = format_moment(int(good)).replace("+00:00", "Z")
        assert second[11:19] in done.stderr
        assert f"its log to the state of {second}, whose last commit" in done.stdout
        assert database.read_rows() == {1, 2}
        database.check_rows(database.restore_copy(doomed), doomed)

        database.deploy("1s")
        wait_for(lambda: len(database.list_periods()) == 2, "a new chain has its backup")
        assert swarm("volume", "backups", name).stdout.count("Any moment from") == 2
        moments = []
        for _ in range(3):
            database.commit()
            moments.append(time.time())
            database.wait_until_stored()
        assert "its log was replayed" in swarm("backup-target", "drill", name).stdout
        future = swarm("volume", "restore", "--at", "2100-01-01", name, check=False)
        assert "the log does not reach 2100" in future.stderr

        database.commit()
        swarm("service", "stop", name)
        assert database.restore_copy(time.time()) == {1, 2, 4, 5, 6, 7}
        swarm("service", "start", name)

        files = {int(file.suffix[1:]) / 1000: file for file in list_log(tmp_path)}
        whole = max(reached_at for reached_at in files if reached_at < moments[2])
        lost = files[min(reached_at for reached_at in files if reached_at > whole)]
        content = lost.read_bytes()
        for damage, error in (
            (lambda: lost.write_bytes(content[:-1]), "missing or damaged"),
            (lost.unlink, "has a gap"),
        ):
            damage()
            for command in (("volume", "restore"), ("backup-target", "drill")):
                assert error in swarm(*command, name, check=False).stderr
        assert database.read_rows() == {1, 2, 4, 5, 6, 7}
        assert "swarm-restore" not in swarm("volume", "ls", "-q").stdout
        assert 4 in database.restore_copy(whole)


def test_idle_database_sends_nothing_and_slots_do_not_linger(tmp_path):
    """A copy, and a database without the label or without a target, keep no log."""
    with run_cluster("idle", 1, 0) as cluster:
        command = ["postgres", "-c", "autovacuum=off"]  # It would tidy the templates meanwhile.
        database = start(cluster, tmp_path, POSTGRES_15, interval="1s", command=command)
        database.query("VACUUM ANALYZE")
        time.sleep(20)  # PostgreSQL logs its running transactions once more, after 15 s.
        wait_for(lambda: not is_busy(cluster), "the prune has ended")
        before = sorted((tmp_path / "target").rglob("*"))
        for _ in range(5):
            database.wait_until_stored()
        assert sorted((tmp_path / "target").rglob("*")) == before

        copy = Database(cluster, tmp_path, POSTGRES_15, "copy")
        backup = list_backups(cluster, database.name)[0]["ID"]
        database.swarm("volume", "restore", "--id", backup, "--to", copy.name, database.name)
        copy.deploy("")
        wait_for(lambda: (copy.query(SLOTS), copy.query(LIMIT)) == ("0", "-1"), "the copy's slot")
        assert database.query(SLOTS) == "1"
        wait_for(lambda: not is_busy(cluster), "all jobs have ended")
        database.swarm("backup-target", "rm")
        wait_for(lambda: database.query(SLOTS) == "0", "the slot is dropped")


def test_absent_target_neither_fills_the_volume_nor_stops_the_database(tmp_path):
    """The database writes more log than its volume holds. A new chain begins afterwards."""
    volume = {"driver": "replicated", "driver_opts": {"size": "512M", "copies": "1"}}
    with run_cluster("away", 1, 0) as cluster:
        command = ["postgres", "-c", "max_wal_size=16MB", "-c", "min_wal_size=2MB"]
        database = start(cluster, tmp_path, POSTGRES_15, volume=volume, command=command)
        database.commit()
        earlier = time.time()
        database.wait_until_stored()
        wait_for(lambda: not is_busy(cluster), "the prune has ended")
        (tmp_path / "target").rename(tmp_path / "away")
        for _ in range(120):
            database.query("SELECT pg_logical_emit_message(true, '', repeat('x', 5000000))")
            database.query("CHECKPOINT")
        assert database.commit()
        within = time.time()
        (lag,) = wait_for(lambda: database.describe()["Problems"], "the lag is named", 120)
        assert re.search(r"log of volume shop_db on m1 lags by .*minute.*: .*target", lag)
        (tmp_path / "away").rename(tmp_path / "target")
        database.wait_until_stored(180)
        assert not database.describe()["Problems"]
        for moment in (earlier, time.time()):
            database.check_rows(database.restore_copy(moment), moment)
        at = format_moment(within)
        refused = database.swarm("volume", "restore", "--at", at, database.name, check=False)
        assert "the log does not reach" in refused.stderr


def test_log_goes_on_through_a_move_and_a_failover(tmp_path):
    """The commits that the fail-over loses can still be restored."""
    volume = {"driver": "replicated", "driver_opts": {"size": "512M", "interval": "1h"}}
    deploy = {"placement": {"constraints": ["node.role == worker"]}}
    with run_cluster("moves", 1, 2) as cluster:
        hosts = ["w1", "w2"]
        database = start(cluster, tmp_path, POSTGRES_15, hosts=hosts, volume=volume, deploy=deploy)
        first, name = database.wait_until_stored(), database.name
        wait_for_copies(cluster, name)
        (other,) = set(hosts) - {source := database.find_task()[0]}
        with database.write():
            database.swarm("volume", "migrate", name, other)
        moved = time.time()
        assert database.wait_until_stored() == first
        wait_for_copies(cluster, name)
        with database.write():
            database.wait_until_stored()
        before = time.time()
        database.wait_until_stored()
        cluster.lab.kill(other)
        promote = ("volume", "promote", "--force", name)
        wait_for(lambda: not database.swarm(*promote, check=False).returncode, "the promotion")
        database.hosts = [source]
        survivors = database.read_rows()
        assert {commit.number for commit in database.commits if commit.acknowledged_at} - survivors
        wait_for(lambda: len(database.list_periods()) == 2, "a new chain has its backup", 120)
        database.commit()
        assert database.restore_copy(time.time()) == survivors | {database.commits[-1].number}
        for moment in ((first + moved) / 2, moved, before):
            database.check_rows(database.restore_copy(moment), moment)
        database.swarm("volume", "restore", "--at", format_moment(before), name)
        database.check_rows(database.read_rows(), before)


def test_kills_between_the_steps_of_a_round_lose_nothing(tmp_path):
    """The last step is between a file's arrival in the target and the next round."""
    (gate := tmp_path / "gate").mkdir()
    (gate / "psql").write_text(GATE)
    (gate / "psql").chmod(0o755)
    options = {
        "interval": "1s",
        "environment": {
            "POSTGRES_USER": "shop-owner",
            "POSTGRES_PASSWORD": "secret",
            "PATH": "/gate:/usr/lib/postgresql/15/bin:/usr/bin:/bin",
        },
        "volumes": [f"db:{POSTGRES_15.volume}", f"{gate}:/gate:ro"],
        "entrypoint": [
            "sh",
            "-c",
            "PATH=$${PATH#/gate:} exec docker-entrypoint.sh postgres",
        ],
        "deploy": {
            "placement": {"constraints": ["node.role == worker"]},
            "restart_policy": {"delay": "200ms"},
        },
    }
    with run_cluster("kills", 1, 1) as cluster:
        database = start(cluster, tmp_path, POSTGRES_15, hosts=["w1"], **options)
        first, moments = database.wait_until_stored(), []
        with database.write():
            for step in ("before-query", "after-query", "after-hold", "stored"):
                for victim in ("task", "w1", "m1"):
                    _kill_at(database, tmp_path, step, victim)
                    moments.append(time.time())
                    assert database.wait_until_stored() == first
        for moment in moments:
            database.check_rows(database.restore_copy(moment), moment)


def _kill_at(database, directory, step, victim):
    database.wait_until_ready()
    pid, lab = database.find_task()[1], database.cluster.lab
    flags = Path(f"/proc/{pid}/root/dev/shm")
    if step == "stored":
        count = len(list_log(directory))
        deadline = time.monotonic() + 60
        while len(list_log(directory)) == count:
            assert time.monotonic() < deadline
    else:
        (flags / "reached").unlink(missing_ok=True)
        (flags / step).touch()
        wait_for((flags / "reached").exists, f"a round has reached {step}")
    if victim == "task":
        os.kill(pid, signal.SIGKILL)
        return
    lab.kill_daemon(victim)
    (flags / step).unlink(missing_ok=True)
    lab.start(victim)


def test_lost_server_misses_at_most_two_minutes(tmp_path):
    """With the default interval. The new server then ships its own log."""
    with run_cluster("lost", 1, 1) as cluster:
        cluster.swarm("w1", "leave")
        wait_for(lambda: not cluster.swarm("m1", "node", "rm", "w1", check=False).returncode, "rm")
        database = start(cluster, tmp_path, POSTGRES_18, interval="true")
        database.swarm("backup-target", "run")
        with database.write():
            time.sleep(170)
        lost_at = time.time()
        cluster.lab.kill("m1")
        database.manager, database.hosts = "w1", ["w1"]
        target, key = tmp_path / "target", tmp_path / "key"
        done = database.swarm("restore", "--from", target, "--identity", key)
        assert "and its log" in done.stdout
        rows = database.read_rows()
        newest = max(c.acknowledged_at for c in database.commits if c.number in rows)
        print(f"the last {lost_at - newest:.0f} s are missing")
        assert lost_at - newest <= 120
        database.check_rows(rows, newest)
        database.commit()
        database.wait_until_stored(180)
        assert database.restore_copy(time.time()) == rows | {database.commits[-1].number}


def test_restricted_user_ships_and_restores_the_log(tmp_path):
    """She deploys with Docker's client."""
    with run_cluster("team", 1, 0) as cluster:
        cluster.swarm("m1", "collection", "create", "/Shared/shop")
        ada = user(cluster, "ada", "restricted-control", "/Shared/shop")
        database = Database(cluster, tmp_path, POSTGRES_15)
        database.import_image()
        database.swarm("image", "publish", "--collection", "/Shared/shop", POSTGRES_15.name)
        set_directory_target(cluster, tmp_path)
        database.deploy(client=ada)
        database.commit()
        database.wait_until_stored()
        database.commit()
        choice = {"Name": database.name, "Before": time.time()}
        database.query("DELETE FROM commits")
        started = ada.api("POST", "/backups/v1/volumes/restore", choice)

        def find_end():
            jobs = (job for job in ada.api("GET", "/backups/v1/jobs") if job["ID"] == started["ID"])
            return next((job for job in jobs if job["State"] in {"done", "failed"}), None)

        assert "and its log to" in wait_for(find_end, "the restore has ended", 120)["Message"]
        assert database.read_rows() == {1, 2}
