"""Stores this node's assignments and statuses on the disk, for a restart without a manager.

This is a small SQLite database in WAL mode. With `synchronous=NORMAL`, a crash of the machine may
lose the last changes, but does not damage the database. The missing facts then come from the
runtime's containers and from the manager. Each version of a service's spec is stored once, as in
the cluster's store. The database contains the IDs of secrets, but never their content.

If the disk is full or fails, the worker continues. All data is in memory, too, `fault` has the
reason, and `retry` writes everything when the disk works again. If the daemon crashes meanwhile,
its containers wait for the assignments of a manager, as without a database.

`submit` can run the writes in a thread, so that a slow disk does not block the event loop. Only one
write runs at a time, and later changes are combined into the next one. By `when_stored` the caller
continues when a change is stored.

The file is locked for this process. Then SQLite keeps the index of its log in memory. Otherwise it
would map a file, and a full disk would end the process by SIGBUS.
"""

from __future__ import annotations

import contextlib
import sqlite3
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path

import msgspec
import structlog

from proto.errors import reason_of
from proto.ids import TaskID
from proto.objects import PortConfig, ServiceSpec, Task, TaskStatus, spec_version_id
from worker.api import Assignment, StatusUpdate

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

SCHEMA_VERSION = 1
BUSY_SECONDS = 5.0
# The bits of an extended error code of SQLite that contain the primary code.
_PRIMARY = 0xFF
_SCHEMA = """
CREATE TABLE specs (id TEXT PRIMARY KEY, spec BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE tasks (
    id TEXT PRIMARY KEY,
    spec_id TEXT NOT NULL REFERENCES specs (id),
    task BLOB NOT NULL,
    ports BLOB NOT NULL,
    status BLOB
) WITHOUT ROWID;
CREATE INDEX tasks_by_spec ON tasks (spec_id);
"""
_SELECT = """
SELECT task, spec, ports, status FROM tasks JOIN specs ON specs.id = spec_id ORDER BY tasks.id
"""


Row = tuple[Assignment, TaskStatus | None]
Job = Callable[[], None]
Submit = Callable[[Job, Callable[[BaseException | None], None]], None]
"""Runs jobs in their order. It reports the exception of each, or None, in the caller's thread."""


def at_once(job: Job, report: Callable[[BaseException | None], None]) -> None:
    """Run a job at once, in the caller's thread."""
    try:
        job()
    except Exception as error:  # noqa: BLE001 -- it is reported
        report(error)
    else:
        report(None)


class _Write(msgspec.Struct, frozen=True):
    """The changes of one write.

    Attributes:
        rows: complete rows by task; None for a row to delete.
        statuses: new statuses of tasks whose rows have no other changes.
        is_all: whether `rows` is everything that the file shall contain afterwards.
        is_last: whether the node leaves its cluster. Then the file is deleted if it cannot be
            changed.
    """

    rows: Mapping[TaskID, Row | None]
    statuses: Mapping[TaskID, TaskStatus | None]
    is_all: bool
    is_last: bool


class WorkerDB:
    """The database. Its methods do not raise errors of the disk.

    All methods have to be called in the same thread.

    Attributes:
        fault: the reason why the newest changes cannot be stored; "" if they are stored, or are
            being stored.
    """

    def __init__(self, path: Path, *, wall: float, submit: Submit = at_once) -> None:
        """Open or create `path`; a damaged file is renamed to `<path>.damaged-<wall>`."""
        self._path = path
        self._wall = wall
        self._submit = submit
        self.fault = ""
        self._is_logged = False
        self._rows: dict[TaskID, Row] = {}
        # Tasks with changes that are not stored yet; True if more than the status has changed.
        self._unsaved: dict[TaskID, bool] = {}
        # Whether the content of the file is not known, as it could not be read or written.
        self._is_unknown = True
        self._is_complete = False
        self._is_leaving = False
        # The numbers of writes that have begun and ended, and the functions that wait for them.
        self._begun = self._ended = 0
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()
        self._is_going_on = False
        self._db: sqlite3.Connection | None = None
        try:
            self._db = self._opened()
            rows = [_decoded(row) for row in self._db.execute(_SELECT)]
        except (sqlite3.Error, OSError) as error:
            self._drop()
            self._failed(error)
        else:
            self._rows = {assignment.task.id: (assignment, known) for assignment, known in rows}
            self._is_unknown = False
            self._is_complete = True

    @property
    def _is_writing(self) -> bool:
        return self._begun > self._ended

    def load(self) -> list[Row]:
        """Return all assignments with the last statuses, sorted by task ID.

        If the disk cannot be read, the result is empty, and containers wait for a manager.
        """
        return [self._rows[task_id] for task_id in sorted(self._rows)]

    def replace(self, assignments: Iterable[Assignment]) -> None:
        """Replace all assignments; the statuses of tasks that stay are kept."""
        wanted = {assignment.task.id: assignment for assignment in assignments}
        self._is_complete = True
        self._change(wanted.values(), self._rows.keys() - wanted.keys())

    def update(self, updated: Iterable[Assignment], removed: Iterable[TaskID]) -> None:
        """Store changed assignments, and delete removed ones."""
        self._change(updated, removed)

    def put_statuses(self, updates: Iterable[StatusUpdate]) -> None:
        """Store statuses, except those of tasks that are not assigned."""
        for update in updates:
            row = self._rows.get(update.task_id)
            if row is not None:
                self._rows[update.task_id] = (row[0], update.status)
                self._unsaved.setdefault(update.task_id, False)
        self._save()

    def when_stored(self, function: Callable[[], None]) -> None:
        """Call a function when all earlier changes are stored; the order of calls is kept.

        If they are stored already, or if there is a `fault`, it is called at once.
        """
        has_next = self._is_writing and self._is_complete and bool(self._unsaved)
        self._waiting.append((self._begun + has_next, function))
        self._go_on()

    def clear(self) -> None:
        """Delete all data, as the node leaves its cluster; if necessary, delete the file."""
        self._is_leaving = True
        self.replace(())
        if self.fault:
            self.retry()

    def retry(self) -> None:
        """Try again to write changes that could not be stored; `fault` has the result."""
        if self.fault and not self._is_writing:
            self._write()

    def give_up(self, seconds: float) -> None:
        """Continue without the disk, as the running write has taken this many seconds."""
        if self._is_writing and not self.fault:
            self._set_fault(f"the disk has not responded for {seconds:g} s")
            self._go_on()

    def close(self) -> None:
        """Close the file."""
        if self._db is not None:
            self._db.close()
            self._db = None

    def _change(self, updated: Iterable[Assignment], removed: Iterable[TaskID]) -> None:
        for assignment in updated:
            known = self._rows.get(assignment.task.id)
            self._rows[assignment.task.id] = (assignment, None if known is None else known[1])
            self._unsaved[assignment.task.id] = True
        for task_id in removed:
            self._rows.pop(task_id, None)
            self._unsaved[task_id] = True
        self._save()

    def _save(self) -> None:
        """Write the changes, unless there is a fault; then `retry` does this."""
        if self._is_writing or self.fault:
            return
        # Data of an earlier daemon stays until a manager has sent the assignments.
        if self._is_complete and (self._unsaved or self._is_unknown):
            self._write()

    def _write(self) -> None:
        """Begin to write all changes that are not stored."""
        unsaved: dict[TaskID, bool] = {}
        is_all = self._is_unknown and self._is_complete
        if self._is_complete:
            unsaved, self._unsaved = self._unsaved, {}
        write = _Write(
            rows=dict(self._rows)
            if is_all
            else {task_id: self._rows.get(task_id) for task_id, whole in unsaved.items() if whole},
            statuses={
                task_id: self._rows[task_id][1] for task_id, whole in unsaved.items() if not whole
            },
            is_all=is_all,
            is_last=self._is_leaving,
        )
        self._begun += 1
        self._submit(
            lambda: self._carry_out(write), lambda error: self._written(write, unsaved, error)
        )

    def _written(
        self, write: _Write, unsaved: dict[TaskID, bool], error: BaseException | None
    ) -> None:
        """Process the end of a write."""
        self._ended += 1
        if error is None:
            self._is_unknown = self._is_unknown and not write.is_all
            if self.fault:
                self.fault = ""
                self._is_logged = False
                log.info("worker_db_written_again", path=str(self._path), tasks=len(self._rows))
        elif isinstance(error, sqlite3.Error | OSError):
            for task_id, is_whole in unsaved.items():
                self._unsaved[task_id] = is_whole or self._unsaved.get(task_id, False)
            self._failed(error)
        else:
            raise error
        self._save()
        self._go_on()

    def _go_on(self) -> None:
        """Call the functions whose changes are stored; with a fault, call all of them."""
        if self._is_going_on:
            return
        self._is_going_on = True
        try:
            while self._waiting and (self.fault or self._waiting[0][0] <= self._ended):
                self._waiting.popleft()[1]()
        finally:
            self._is_going_on = False

    # --- the jobs, which may run in another thread ---

    def _carry_out(self, write: _Write) -> None:
        """Write changes; the file is opened if necessary, and closed after an error.

        Raises:
            sqlite3.Error, OSError: an error of the disk.
        """
        try:
            if self._db is None:
                self._db = self._opened()
            if write.is_all:
                self._write_all(self._db, write.rows)
            elif write.rows or write.statuses:
                with _transaction(self._db):
                    self._put(self._db, write.rows)
                    self._db.executemany(
                        "UPDATE tasks SET status = ? WHERE id = ?",
                        [
                            (msgspec.msgpack.encode(status), task_id)
                            for task_id, status in write.statuses.items()
                        ],
                    )
        except sqlite3.Error, OSError:
            self._drop()
            if write.is_last:
                for path in _files(self._path):
                    with contextlib.suppress(OSError):
                        path.unlink(missing_ok=True)
            raise

    def _write_all(self, db: sqlite3.Connection, rows: Mapping[TaskID, Row | None]) -> None:
        """Replace the whole content of the file."""
        with _transaction(db):
            stored = {TaskID(row[0]) for row in db.execute("SELECT id FROM tasks")}
            self._put(db, {**dict.fromkeys(stored), **rows})

    def _put(self, db: sqlite3.Connection, changed: Mapping[TaskID, Row | None]) -> None:
        """Write complete rows, and delete those that are None."""
        rows = [row for row in changed.values() if row is not None]
        specs = {_spec_id(assignment): assignment.spec for assignment, _ in rows}
        db.executemany(
            "INSERT INTO specs VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET spec = excluded.spec",
            [(spec_id, msgspec.msgpack.encode(spec)) for spec_id, spec in specs.items()],
        )
        db.executemany(
            "INSERT INTO tasks (id, spec_id, task, ports, status) VALUES (?, ?, ?, ?, ?)"
            " ON CONFLICT (id) DO UPDATE SET spec_id = excluded.spec_id,"
            " task = excluded.task, ports = excluded.ports, status = excluded.status",
            [_encoded(assignment, known) for assignment, known in rows],
        )
        gone = [(task_id,) for task_id, row in changed.items() if row is None]
        if gone:
            db.executemany("DELETE FROM tasks WHERE id = ?", gone)
            db.execute("DELETE FROM specs WHERE id NOT IN (SELECT spec_id FROM tasks)")

    def _drop(self) -> None:
        """Close the file after an error; the next attempt opens it again."""
        with contextlib.suppress(sqlite3.Error):
            self.close()
        self._db = None

    def _failed(self, error: sqlite3.Error | OSError) -> None:
        """Record that changes could not be stored."""
        self._is_unknown = True
        self._set_fault(reason_of(error))

    def _set_fault(self, reason: str) -> None:
        if not self._is_logged:
            self._is_logged = True
            log.error(
                "worker_db_not_written",
                path=str(self._path),
                error=reason,
                consequence="tasks run on; it is tried again until the disk takes it",
            )
        self.fault = (
            f"cannot write the node's task database {self._path} ({reason}): free disk space "
            "(docker image prune) or repair the disk; tasks keep running"
        )

    def _opened(self) -> sqlite3.Connection:
        """Open the file; a damaged one is renamed, and a new one created.

        Raises:
            sqlite3.Error, OSError: an error of the disk.
        """
        path = self._path
        path.parent.mkdir(parents=True, exist_ok=True)
        try:
            return _opened(path)
        except (sqlite3.DatabaseError, msgspec.MsgspecError) as error:
            if not _is_damage(error):
                raise
            aside = path.with_name(f"{path.name}.damaged-{int(self._wall)}")
            for suffix in ("-wal", "-shm"):
                path.with_name(path.name + suffix).unlink(missing_ok=True)
            path.replace(aside)
            log.exception(
                "worker_db_damaged",
                path=str(path),
                set_aside_as=str(aside),
                consequence="started anew; containers are adopted when a manager is reached",
            )
            return _opened(path)


def _is_damage(error: Exception) -> bool:
    """Tell whether an error means that the file is damaged, and not that the disk is full."""
    code = getattr(error, "sqlite_errorcode", None)
    return code is None or code & _PRIMARY in {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}


def _files(path: Path) -> list[Path]:
    return [path.with_name(path.name + suffix) for suffix in ("", "-wal", "-shm", "-journal")]


@contextlib.contextmanager
def _transaction(db: sqlite3.Connection) -> Iterator[None]:
    """Run a transaction: commit it at the end, or roll it back after an error."""
    db.execute("BEGIN IMMEDIATE")
    try:
        yield
        db.execute("COMMIT")
    except BaseException:
        with contextlib.suppress(sqlite3.Error):
            db.execute("ROLLBACK")
        raise


def _spec_id(assignment: Assignment) -> str:
    return spec_version_id(assignment.task.service_id, assignment.task.spec_version)


def _encoded(
    assignment: Assignment, known: TaskStatus | None
) -> tuple[str, str, bytes, bytes, bytes | None]:
    return (
        assignment.task.id,
        _spec_id(assignment),
        msgspec.msgpack.encode(assignment.task),
        msgspec.msgpack.encode(assignment.ports),
        None if known is None else msgspec.msgpack.encode(known),
    )


def _opened(path: Path) -> sqlite3.Connection:
    """Open the file, create the tables if they are missing, and check the whole content."""
    db = sqlite3.connect(path, timeout=BUSY_SECONDS, isolation_level=None, check_same_thread=False)
    try:
        path.chmod(0o600)
        db.execute("PRAGMA locking_mode = EXCLUSIVE")
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = NORMAL")
        db.execute("PRAGMA foreign_keys = ON")
        if db.execute("PRAGMA user_version").fetchone() == (0,):
            db.executescript(f"BEGIN;{_SCHEMA}PRAGMA user_version = {SCHEMA_VERSION};COMMIT;")
        _check(db)
    except BaseException:
        db.close()
        raise
    return db


def _check(db: sqlite3.Connection) -> None:
    (version,) = db.execute("PRAGMA user_version").fetchone()
    if version != SCHEMA_VERSION:
        raise sqlite3.DatabaseError(f"the file has format {version}, not {SCHEMA_VERSION}")
    (verdict,) = db.execute("PRAGMA quick_check(1)").fetchone()
    if verdict != "ok":
        raise sqlite3.DatabaseError(verdict)
    for row in db.execute(_SELECT):
        _decoded(row)


def _decoded(row: tuple[bytes, bytes, bytes, bytes | None]) -> tuple[Assignment, TaskStatus | None]:
    task, spec, ports, status = row
    assignment = Assignment(
        task=msgspec.msgpack.decode(task, type=Task),
        spec=msgspec.msgpack.decode(spec, type=ServiceSpec),
        ports=msgspec.msgpack.decode(ports, type=tuple[PortConfig, ...]),
    )
    known = None if status is None else msgspec.msgpack.decode(status, type=TaskStatus)
    return assignment, known
