"""A client outside the cluster, which writes to every node that answers and records each commit."""

import contextlib
import secrets
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

import pg8000.dbapi
import pymysql

from overlay.kernel.netns import enter_namespace
from tests.long.restores.databases import PASSWORD, POSTGRES_USER

PORTS = {"postgres": 5432, "mariadb": 3306}
PAUSE_SECONDS = 0.05
CONNECT_SECONDS_MAX = 0.25
_ERRORS = (OSError, pg8000.dbapi.Error, pymysql.Error)
# The transaction of tests/long/restores, as one statement. A task's host name is its ID.
_TRANSACTIONS = {
    "postgres": """
        WITH added AS (INSERT INTO ledger SELECT coalesce(max(id), 0) + 1, '{note}' FROM ledger
                       RETURNING id)
        UPDATE accounts SET balance = balance + 1 WHERE id = (SELECT id * 37 % 1000 FROM added)
        RETURNING rtrim(pg_read_file('/proc/sys/kernel/hostname'), chr(10))""",
    "mariadb": """
        BEGIN NOT ATOMIC
          DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
          START TRANSACTION; SELECT coalesce(max(id), 0) + 1 INTO @id FROM ledger;
          INSERT INTO ledger VALUES (@id, '{note}');
          UPDATE accounts SET balance = balance + 1 WHERE id = @id * 37 % 1000;
          COMMIT; SELECT @@hostname;
        END""",
}


class Commit(NamedTuple):
    """A transaction that a task has acknowledged; `note` is the text of its row."""

    at: float
    node: str
    task: str
    note: str


class Client:
    """Tries each node's own port all the time, so it also finds a task that should be fenced.

    Attributes:
        commits: in the order of their acknowledgements.
        errors: the last one of each node.
    """

    def __init__(self, lab, kind, port, seconds_max):
        self.commits, self.errors = [], {}
        self._kind, self._port, self._seconds_max = kind, port, seconds_max
        self._addresses = {host.name: host.address for host in lab.state.hosts}
        self._namespace = Path(f"/proc/{lab.switch().pid}/ns/net")
        self._is_stopped = threading.Event()

    @contextlib.contextmanager
    def write(self):
        """Write until the context ends."""
        threads = [threading.Thread(target=self._write, args=[node]) for node in self._addresses]
        self._is_stopped.clear()
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._is_stopped.set()
            for thread in threads:
                thread.join()

    def _write(self, node):
        enter_namespace(self._namespace)
        while not self._is_stopped.wait(PAUSE_SECONDS):
            try:
                with self._connect(node, self._seconds_max) as cursor:
                    while True:
                        note = secrets.token_hex(16)
                        cursor.execute(_TRANSACTIONS[self._kind].format(note=note))
                        task = cursor.fetchone()[0]
                        self.commits.append(Commit(time.monotonic(), node, task, note))
                        if self._is_stopped.wait(PAUSE_SECONDS):
                            return
            except _ERRORS as error:
                self.errors[node] = error

    @contextlib.contextmanager
    def _connect(self, node, seconds_max):
        with socket.socket() as own:
            own.settimeout(CONNECT_SECONDS_MAX)
            own.connect((self._addresses[node], self._port))
            own.settimeout(seconds_max)
            if self._kind == "postgres":
                connection = pg8000.dbapi.connect(
                    POSTGRES_USER, database="shop", sock=own, ssl_context=False
                )
                connection.autocommit = True
            else:
                connection = pymysql.connect(
                    user="root",
                    password=PASSWORD,
                    database="shop",
                    autocommit=True,
                    read_timeout=seconds_max,
                    defer_connect=True,
                )
                connection.connect(own)
            try:
                yield connection.cursor()
            finally:
                with contextlib.suppress(*_ERRORS):  # It may be broken already.
                    connection.close()

    def read_notes(self):
        """Return the rows of the ledger, from the node that has answered last."""

        def read():
            enter_namespace(self._namespace)
            with self._connect(self.commits[-1].node, 300) as cursor:
                cursor.execute("SELECT note FROM ledger")
                return {note for (note,) in cursor.fetchall()}

        with ThreadPoolExecutor(1) as pool:
            return pool.submit(read).result()


def check_one_writer(commits):
    """Check that no task has answered after its successor."""
    tasks = [task for task, _ in groupby(commit.task for commit in commits)]
    assert len(tasks) == len(set(tasks)), f"two tasks have answered in turn: {tasks[-6:]}"


def measure_loss(commits, missing):
    """Check that only a task's last commits are missing; return the seconds that they span."""
    if not missing:
        return 0.0
    own = [commit for commit in commits if commit.task == missing[0].task]
    assert missing == own[-len(missing) :], "commits are missing that were not the last of a task"
    return missing[-1].at - missing[0].at
