"""How much larger than its files a database's volume must be: `make bench NAME=headroom`.

Prints one JSON line for each phase, with the peaks in MiB. PostgreSQL runs without a cluster, on a
copy that is sent to a standby every 5 s. `files` includes the WAL, and `tables` does not.
"""

import argparse
import itertools
import json
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from tests.integration.replication.images import (
    MIB,
    open_owner,
    open_standby,
    run,
    transfer,
    with_own_mounts,
)
from worker.files import tree
from worker.replication.btrfs import syscalls

INTERVAL_SECONDS = 5
UPDATE = "update pgbench_accounts set abalance = abalance + 1 where aid % 4 = 0; checkpoint"


def build_command(directory, program, *arguments):
    """Return a command of PostgreSQL, for the server whose socket is in a directory."""
    path = max(Path("/usr/lib/postgresql").glob(f"*/bin/{program}"))
    settings = (f"--chdir={directory}", f"PGHOST={directory}", f"PGDATA={directory}/db")
    user = ("setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups")
    return (*user, "env", *settings, "PGDATABASE=postgres", path, *arguments)


def replicate(owner, standby):
    """Yield the sizes after each transfer. Space is freed at once, as when it is scarce."""
    parent = ""
    for i in itertools.count():
        time.sleep(INTERVAL_SECONDS)
        transfer(owner, standby, name := f"sync.{i}.a", parent)
        sizes = {
            "tables": tree.size_bytes(str(owner.data / "db/base")),
            "files": tree.size_bytes(str(owner.data)),
            "owner": owner.measure()[0],
            "standby": standby.measure()[0],
        }
        for image in (owner, standby) if parent else ():
            image.delete(parent)
            syscalls.free_deleted(image.root)
            image.space.balance()
        parent = name
        yield sizes


def run_phase(name, command, rounds):
    """Print the peaks while a command runs."""
    with subprocess.Popen(command, stdout=sys.stderr) as process:
        seen = []
        while process.poll() is None:
            seen.append(next(rounds))
    assert process.returncode == 0
    seen.append(next(rounds))
    peaks = {key: max(sizes[key] for sizes in seen) // MIB for key in seen[0]}
    print(json.dumps({"phase": name, **peaks}), flush=True)


@with_own_mounts
def measure(directory, size_bytes, seconds):
    """Load the database, run pgbench, and update a quarter of the rows after a snapshot."""
    directory.chmod(0o755)
    with open_owner(directory, size_bytes) as owner, open_standby(directory, size_bytes) as standby:
        data, rounds = owner.data, replicate(owner, standby)
        shutil.chown(data, "nobody")
        run(*build_command(data, "initdb", "--auth=trust"))
        run(*build_command(data, "pg_ctl", "start", "-l", "log", "-o", f"-h '' -k {data}"))
        try:
            run_phase("load", build_command(data, "pgbench", "-iq", "-s10"), rounds)
            run_phase("pgbench", build_command(data, "pgbench", "-c4", f"-T{seconds}"), rounds)
            owner.take_snapshot("manual.1.a")
            newest = next(standby.root.iterdir()).name
            transfer(owner, standby, "manual.1.a", newest)
            run_phase("update", build_command(data, "psql", "-c", UPDATE), rounds)
        finally:
            run(*build_command(data, "pg_ctl", "stop", "-m", "immediate"))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size-mib", type=int, default=2048)
    parser.add_argument("--seconds", type=int, default=600)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        measure(Path(temporary), options.size_mib * MIB, options.seconds)
