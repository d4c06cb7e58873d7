"""PostgreSQL on a replicated volume, beside one on a local volume: `make bench NAME=volumes`.

Prints one JSON line. The lab has three managers; the volume has the default copies and interval.
Each `ratio` is replicated to local, and both take turns on one node.

sync     pg_test_fsync: microseconds for a write of 8 kB with fdatasync
pgbench  transactions per second with 4 clients at scale 10; `sent_mb_s` went to the standby
idle     the bytes per second that the owner sends without writes, leases included
move     the longest time without a commit during `volume migrate`, for each amount of data in MB;
         `restart_s` is the same while a task on the local volume is replaced by an update
power    from the owner's power cut until the first commit on the new owner
"""

import argparse
import json
import os
import re
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from tests.integration.backups.conftest import run_cluster
from tests.long.failovers.database import Control, Database
from tests.long.restores.databases import POSTGRES_USER

PGBENCH = ("pgbench", "--username", POSTGRES_USER)
# The image's small limits for the log would cause a checkpoint every second.
DEFAULTS = ("ALTER SYSTEM SET max_wal_size = '1GB'", "ALTER SYSTEM SET min_wal_size = '80MB'")
IDLE_SECONDS = 30


def summarize(values):
    """Return the median, and all values."""
    return {"median": round(statistics.median(values), 2), "all": [round(v, 2) for v in values]}


def compare(local, replicated, rounds, measure):
    """Measure both databases in turn."""
    pairs = [(measure(local), measure(replicated)) for _ in range(rounds)]
    return {
        "local": summarize([theirs for theirs, _ in pairs]),
        "replicated": summarize([ours for _, ours in pairs]),
        "ratio": summarize([ours / theirs for theirs, ours in pairs]),
    }


def measure_sync(database):
    """Return the microseconds of a synced write."""
    script = "pg_test_fsync --secs-per-test 2 --filename /data/test | grep -m 1 ' fdatasync  '"
    output = database.execute("sh", "-c", f"{script}; rm -f /data/test")
    return float(re.search(r"(\d+) usecs/op", output)[1])


def measure_pgbench(local, replicated, rounds, seconds):
    """Return the transactions per second, and the bytes sent for them."""
    sent = []

    def measure(database):
        before = replicated.wait_until_sent()
        output = database.execute(*PGBENCH, "--client=4", f"--time={seconds}", "shop")
        run_sql(database, "CHECKPOINT")  # So its writes do not fall into the other's turn.
        if database is replicated:
            sent.append((replicated.wait_until_sent() - before) / 1e6 / seconds)
        return float(re.search(r"tps = ([\d.]+)", output)[1])

    for database in (local, replicated):
        run_sql(database, *DEFAULTS, "SELECT pg_reload_conf()")
        database.execute(*PGBENCH, "--initialize", "--quiet", "--scale=10", "shop")
        run_sql(database, "CHECKPOINT")
    return compare(local, replicated, rounds, measure) | {"sent_mb_s": summarize(sent)}


def run_sql(database, *statements):
    """Run statements in a database's task."""
    commands = (f"--command={statement}" for statement in statements)
    database.execute("psql", "--username", POSTGRES_USER, *commands, "shop")


def measure_idle(control):
    """Return the bytes per second for a volume that nobody writes to."""
    (idle := Database(control, "postgres", "idle")).create_volume("size=256M")
    before, began = idle.wait_until_sent(), time.monotonic()
    time.sleep(IDLE_SECONDS)
    rate = (idle.wait_until_sent() - before) / (time.monotonic() - began)
    control.swarm("volume", "rm", idle.name)
    return {"sent_bytes_s": round(rate)}


def measure_pause(control, database, *command):
    """Return the longest time without a commit while a command replaces the task."""
    with database.client.write():
        first = database.wait_for_commit()
        time.sleep(2)
        control.swarm(*command)
        database.wait_for_commit(other_than=first.task)
    return database.measure_pause(first)


def measure_moves(control, local, replicated, rounds, sizes):
    """Return the pauses of moves to the standby, as random data is added to the volume."""
    figures = {}
    for megabytes in sizes:
        used = int(replicated.execute("sh", "-c", "du -sm /data").split()[0])
        fill = f"head -c {max(megabytes - used, 0) << 20} /dev/urandom >/data/filler-{megabytes}"
        replicated.execute("sh", "-c", f"{fill}; sync /data/filler-{megabytes}")
        replicated.wait_until_sent()
        restarts, moves = [], []
        for _ in range(rounds):
            update = ("service", "update", "--detach", "--force", local.name)
            restarts.append(measure_pause(control, local, *update))
            _, standby = replicated.wait_for_copies()
            migrate = ("volume", "migrate", replicated.name, standby)
            moves.append(measure_pause(control, replicated, *migrate))
        figures[megabytes] = {"pause_s": summarize(moves), "restart_s": summarize(restarts)}
    return figures


def measure_power_cuts(control, database, rounds):
    """Return the seconds until the database answers, for owners that lead and that do not."""
    figures = {"follower_s": [], "leader_s": []}
    with database.client.write():
        for key in [*figures] * rounds:
            owner, standby = database.wait_for_copies()
            leader = control.find_leader()
            wanted = leader if key == "leader_s" else standby if owner == leader else owner
            if wanted != owner:
                control.swarm("volume", "migrate", database.name, wanted)
            database.wait_until_sent()
            last, control.avoided = database.wait_for_commit(), {wanted}
            began = time.monotonic()
            control.lab.kill(wanted)
            figures[key].append(database.wait_for_commit(other_than=last.task).at - began)
            control.lab.start(wanted)
            control.avoided = set()
            control.wait_for(control.is_whole)
            database.wait_for_copies()
            database.remove_unsent(is_expected=False)
    return {key: summarize(values) for key, values in figures.items()}


def start_pair(control, name, port, size):
    """Return databases on a local and on a replicated volume, on one node."""
    replicated = Database(control, "postgres", name, port)
    replicated.create_volume(f"size={size}", "max-loss=30s")
    replicated.create_service()
    owner, _ = replicated.wait_for_copies()
    local = Database(control, "postgres", f"{name}-local", port + 1)
    local.create_service(f"--constraint=node.hostname=={owner}")
    return local, replicated


def main():
    """Run the parts that were asked for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="idle,sync,pgbench,power,move")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=20, help="of each run of pgbench")
    parser.add_argument("--sizes", default="100,5000", help="of the data that is moved, in MB")
    options, figures = parser.parse_args(), {"name": "volumes"}
    parts, rounds = options.only.split(","), options.rounds
    sizes = sorted(map(int, options.sizes.split(",")))

    def record(part, measure, *arguments):
        if part in parts:
            figures[part] = measure(*arguments) | {"load": round(os.getloadavg()[0], 2)}
            print(part, json.dumps(figures[part]), file=sys.stderr)

    with tempfile.TemporaryDirectory() as name, run_cluster("volumes", 3, 0) as cluster:
        (control := Control(cluster.lab)).import_image(Path(name), ["postgres"])
        record("idle", measure_idle, control)
        if {"sync", "pgbench"} & set(parts):
            pair = start_pair(control, "busy", 5432, "4G")
            record("sync", compare, *pair, rounds, measure_sync)
            record("pgbench", measure_pgbench, *pair, rounds, options.seconds)
            control.swarm("service", "rm", *(database.name for database in pair))
            control.swarm("volume", "rm", "busy")
        if {"power", "move"} & set(parts):
            local, replicated = start_pair(control, "moved", 5434, f"{sizes[-1] + 2000}M")
            record("power", measure_power_cuts, control, replicated, rounds)
            record("move", measure_moves, control, local, replicated, rounds, sizes)
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
