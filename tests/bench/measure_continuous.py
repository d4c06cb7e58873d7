"""Continuous backups of PostgreSQL 15 on one server: `make bench NAME=continuous`.

Prints one JSON line. Two databases take turns under pgbench, and one ships its log to a directory.
It does so every 5 s, so that the work of shipping falls into its own turns.

tps_ratio        the median of the shipping one's transactions a second, divided by the other's
shipping_cpu     the daemon's additional CPU time in those turns, as a share of the whole host's
restore_ratio    `volume restore --at`, divided by `restic restore --verify` of the same files and
                 log, a replay by `pg_ctl`, a stop and a sync
idle_bytes       the growth of the target during six rounds of an idle database
"""

import argparse
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from tests.bench.measure_backup import measure_seconds
from tests.bench.measure_run import cpu_seconds
from tests.bench.oneserver import count_cpu_seconds
from tests.integration.backups.conftest import (
    find_content,
    is_busy,
    list_backups,
    run_cluster,
    set_directory_target,
    wait_for,
)
from tests.long.restores.commits import USER, Database, format_moment
from tests.support.databases.images import POSTGRES_15
from worker.files.tree import size_bytes

ENVIRONMENT = {
    "POSTGRES_USER": USER,
    "POSTGRES_PASSWORD": "bench",
    "POSTGRES_INITDB_ARGS": "--wal-segsize=16",
}
PG_CTL = "/usr/lib/postgresql/15/bin/pg_ctl"


def run_pgbench(database, *options):
    """Return its output."""
    return database.swarm("exec", database.name, "pgbench", "-U", USER, *options, "postgres").stdout


def measure_turn(database, seconds):
    """Return the transactions a second, and the CPU time of the daemon and of its whole host."""
    host = database.cluster.host("m1")
    database.query("CHECKPOINT")
    time.sleep(6)
    daemon, total = cpu_seconds(host.daemon.pid), count_cpu_seconds(host)
    output = run_pgbench(database, "-n", "-c4", f"-T{seconds}")
    tps = float(re.search(r"tps = ([0-9.]+)", output)[1])
    return tps, cpu_seconds(host.daemon.pid) - daemon, count_cpu_seconds(host) - total


def measure_plain(database, directory, moment):
    """Return the time for the same backup and log with plain programs."""
    cluster, source, out = database.cluster, directory / "source", directory / "out"
    backup = list_backups(cluster, database.name)[0]["ID"]
    database.swarm("volume", "restore", "--id", backup, "--to", "base", database.name)
    source.mkdir()
    shutil.move(find_content(cluster, "m1", "base"), source / "data")
    log = find_content(cluster, "m1", database.name) / "pg_wal"
    last = database.query("SELECT pg_walfile_name(pg_current_wal_lsn())")
    first = database.query(
        "SELECT pg_walfile_name(restart_lsn) FROM pg_replication_slots WHERE slot_name = 'bench'"
    )
    (source / "log").mkdir()
    for file in (file for file in log.iterdir() if first <= file.name <= last):
        shutil.copy(file, source / "log")
    (source / "data/recovery.signal").touch()
    subprocess.run(["chown", "-R", "postgres", source], check=True)
    variables = os.environ | {"RESTIC_PASSWORD": "bench", "RESTIC_CACHE_DIR": f"{directory}/cache"}

    def restic(*arguments):
        command = ("restic", "--quiet", "--repo", directory / "plain", *arguments)
        subprocess.run(command, env=variables, cwd=source, check=True, stdout=subprocess.DEVNULL)

    def replay():
        settings = (
            f"-h '' -k {out}/data -c hot_standby=off -c restore_command='cp {out}/log/%f %p' "
            f"-c recovery_target_action=promote -c recovery_target_time={format_moment(moment)}"
        )
        out.chmod(0o755)
        control = (PG_CTL, "-s", "-D", out / "data", "-l", out / "data/server.log")
        (out / "data/postmaster.pid").unlink(missing_ok=True)
        subprocess.run(
            [*control, "-W", "-o", settings, "start"], user="postgres", cwd=out, check=True
        )
        try:
            wait_for(lambda: not (out / "data/recovery.signal").exists(), "the replay", 600)
        finally:
            subprocess.run([*control, "stop"], user="postgres", cwd=out, check=True)

    restic("init")
    restic("backup", "data", "log")
    os.sync()
    restore = ("restore", "--verify", "--target", out, "latest")
    return measure_seconds(lambda: restic(*restore), replay, os.sync), size_bytes(
        str(source / "log")
    )


def measure(cluster, directory, options):
    """Return the figures."""
    shipped, plain = (Database(cluster, directory, POSTGRES_15, name) for name in ("on", "off"))
    shipped.import_image()
    for database, interval in ((shipped, "5s"), (plain, "")):
        database.deploy(interval, environment=ENVIRONMENT)
        run_pgbench(database, "-iq", f"-s{options.scale}")
        database.query("CHECKPOINT")
    shipped.query("SELECT pg_create_physical_replication_slot('bench', true)")
    set_directory_target(cluster, directory)
    shipped.wait_until_stored(600)
    wait_for(lambda: not is_busy(cluster), "the prune has ended")
    turns = []
    for number in range(options.turns):
        order = (shipped, plain)[:: -1 if number % 2 else 1]
        found = {database: measure_turn(database, options.seconds) for database in order}
        turns.append((found[shipped], found[plain]))
    moment = time.time()
    shipped.commit()
    time.sleep(20)  # PostgreSQL logs its running transactions once more.
    peer, log_bytes = measure_plain(shipped, directory, moment)
    restore = ("volume", "restore", "--at", format_moment(moment), "--to", "copy", shipped.name)
    own = measure_seconds(lambda: shipped.swarm(*restore))
    shipped.query("VACUUM ANALYZE")
    time.sleep(25)
    before = size_bytes(str(directory / "target"))
    time.sleep(30)
    return {
        "tps": [[round(on[0]), round(off[0])] for on, off in turns],
        "tps_ratio": round(statistics.median(on[0] / off[0] for on, off in turns), 3),
        "shipping_cpu": round(statistics.median((on[1] - off[1]) / on[2] for on, off in turns), 3),
        "base_mb": list_backups(cluster, shipped.name)[0]["Size"] // 10**6,
        "log_mb": log_bytes // 10**6,
        "restore_s": round(own, 1),
        "restore_ratio": round(own / peer, 2),
        "idle_bytes": size_bytes(str(directory / "target")) - before,
    }


def main():
    """Print the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in (("scale", 20), ("seconds", 20), ("turns", 4)):
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, run_cluster("continuous", 1, 0) as cluster:
        (directory := Path(name, "bench")).mkdir()
        directory.parent.chmod(0o755)
        figures = measure(cluster, directory, options)
    print(json.dumps({"name": "continuous", **figures, "load": round(os.getloadavg()[0], 2)}))


if __name__ == "__main__":
    main()
