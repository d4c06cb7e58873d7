"""PostgreSQL with continuous backups, and a client that records each commit with its times."""

import contextlib
import functools
import itertools
import re
import subprocess
import threading
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

import yaml

from lab.engine import EngineRefusedError
from tests.integration.backups.conftest import wait_for
from tests.support.databases import images

USER = "shop-owner"
_PSQL = "/usr/lib/postgresql/15/bin/psql"
_INSPECT = f"""
    export PGUSER={USER} PGDATABASE=postgres PGHOST=/tmp
    su postgres -c "$(command -v pg_ctl) -D $PGDATA -o -k/tmp -l /tmp/log -sw start" >&2 &&
    pg_amcheck --all --install-missing --heapallindexed >&2 &&
    psql -XAtc 'SELECT id FROM commits' || {{ cat /tmp/log >&2; exit 1; }}
"""


class Commit(NamedTuple):
    """`acknowledged_at` is None if the client has got an error, and so does not know."""

    number: int
    begun_at: float
    acknowledged_at: float | None


def format_moment(moment):
    """Return a value of `--at`."""
    return datetime.fromtimestamp(moment, UTC).isoformat()


def _find_first_process(container):
    """A host has a PID namespace of its own, so the API's number is of no use here."""
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            is_member = container in (process / "cgroup").read_text()
            if is_member and re.search(r"NSpid:.*\t1\n", (process / "status").read_text()):
                return int(process.name)
    return None


@functools.cache
def _write_image(image, directory):
    return images.write_image(image, directory / f"{image.name.replace(':', '-')}.tar")


class Database:
    """The service `NAME_db` with the volume of that name; `commits` are those of its client."""

    def __init__(self, cluster, directory, image, name="shop", hosts=None):
        self.cluster, self.image, self._directory = cluster, image, directory
        self.stack, self.name, self.manager = name, f"{name}_db", "m1"
        self.hosts = hosts or [host.name for host in cluster.lab.state.hosts]
        self.commits, self._numbers = [], itertools.count(1)

    def swarm(self, *arguments, **options):
        """Run a command on the manager."""
        return self.cluster.swarm(self.manager, *arguments, **options)

    def import_image(self):
        """Give its hosts the image."""
        for host in self.hosts:
            self.cluster.swarm(host, *_write_image(self.image, self._directory.parent))

    def deploy(self, interval="2s", volume=(), client=None, **service):
        """Deploy the stack, and wait for its table."""
        labels = {"swarm.backup.continuous": interval} if interval else {}
        service = {
            "image": self.image.name,
            "environment": {"POSTGRES_USER": USER, "POSTGRES_PASSWORD": "secret"},
            "volumes": [f"db:{self.image.volume}"],
            "deploy": {"restart_policy": {"delay": "200ms"}},
        } | service
        stack = {"services": {"db": service}, "volumes": {"db": {"labels": labels, **dict(volume)}}}
        (file := self._directory / "stack.yml").write_text(yaml.safe_dump(stack))
        flags = ("--resolve-image=never", *(() if client else ("--detach=false",)))
        (client or self.swarm)("stack", "deploy", *flags, "-c", file, self.stack)
        self.wait_until_ready()
        self.query("CREATE TABLE IF NOT EXISTS commits (id int PRIMARY KEY, body text)")

    def find_task(self):
        """Return the host and the process of the running task; None if there is none."""
        for host in self.hosts:
            with contextlib.suppress(OSError, EngineRefusedError):
                for found in self.cluster.api(host, "GET", "/containers/json"):
                    if found["Names"][0].startswith(f"/{self.name}."):
                        return (pid := _find_first_process(found["Id"])) and (host, pid)
        return None

    def find_socket(self):
        """Return the directory with the socket of the server that has TCP, or ""."""
        if (task := self.find_task()) is None:
            return ""
        root, data = f"/proc/{task[1]}/root", self.image.variables[-1].removeprefix("PGDATA=")
        with contextlib.suppress(OSError):
            lines = Path(f"{root}{data}/postmaster.pid").read_text().splitlines()
            if lines[5:6] == ["0.0.0.0"]:
                return root + lines[4]
        return ""

    def _run_psql(self, socket, statement):
        command = (_PSQL, "-XAtw", "-h", socket, "-U", USER, "-d", "postgres", "-c", statement)
        return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)

    def wait_until_ready(self):
        """Return the socket of the server once it answers."""

        def find():
            socket = self.find_socket()
            return socket and not self._run_psql(socket, "SELECT 1").returncode and socket

        return wait_for(find, f"{self.name} answers", 90)

    def query(self, statement):
        """Return the output of a statement."""
        done = self._run_psql(self.wait_until_ready(), statement)
        assert not done.returncode, done.stderr
        return done.stdout.strip()

    def commit(self, socket=""):
        """Insert the next row; tell whether that was acknowledged."""
        number, socket = next(self._numbers), socket or self.wait_until_ready()
        body = "string_agg(md5(random()::text), '') FROM generate_series(1, 300)"
        begun_at = time.time()
        code = self._run_psql(socket, f"INSERT INTO commits SELECT {number}, {body}").returncode
        self.commits.append(Commit(number, begun_at, None if code else time.time()))
        return not code

    @contextlib.contextmanager
    def write(self):
        """Let the client commit during a block."""
        is_over = threading.Event()

        def run():
            socket = ""
            while not is_over.wait(0.05):
                if not (socket and self.commit(socket)):
                    socket = self.find_socket()

        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()

    def describe(self):
        """Return the set of the volume that exists."""
        rows = self.cluster.api(self.manager, "GET", f"/backups/v1/volumes?name={self.name}")
        return next((row for row in rows if row["State"] != "removed"), {"Periods": []})

    def list_periods(self):
        """Return the start and the end of what can be restored, newest first."""
        return [
            tuple(datetime.fromisoformat(period[key]).timestamp() for key in ("Start", "End"))
            for period in self.describe()["Periods"]
        ]

    def wait_until_stored(self, seconds=120):
        """Wait until the present moment can be restored; return the start of its period."""
        now = time.time()

        def find():
            with contextlib.suppress(OSError, EngineRefusedError):
                return next((start for start, end in self.list_periods() if end >= now), None)

        try:
            return wait_for(find, "the log is stored", seconds)
        except AssertionError as error:
            error.add_note(str(self.describe()))
            raise

    def inspect_copy(self, volume, host):
        """Start a server on a volume, and remove that; return its rows if `pg_amcheck` passes."""
        done = self.cluster.docker(
            *(host, "run", "--rm", "--network=none", f"--volume={volume}:{self.image.volume}"),
            *(self.image.name, "sh", "-c", _INSPECT),
        )
        self.cluster.swarm(host, "volume", "rm", volume)
        return set(map(int, done.stdout.split()))

    def restore_copy(self, moment):
        """Return the rows of a moment."""
        copy = f"copy-{moment}"
        self.swarm("volume", "restore", "--at", format_moment(moment), "--to", copy, self.name)
        return self.inspect_copy(copy, self.describe()["Node"])

    def read_rows(self):
        """Return the rows of the running database."""
        return set(map(int, self.query("SELECT id FROM commits").split()))

    def check_rows(self, rows, moment, undone=()):
        """The rows are those until a moment, without those of some ranges of time."""
        kept = [c for c in self.commits if not any(a < c.begun_at < b for a, b in undone)]
        least = {c.number for c in kept if c.acknowledged_at and c.acknowledged_at <= moment}
        assert least
        assert not least - rows
        assert not rows - {c.number for c in kept if c.begun_at <= moment}
