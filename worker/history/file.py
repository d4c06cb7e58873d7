"""The history's file: writes and reads it whatever state it and its disk are in. It blocks.

The file is open only during a call, so that nothing of it stays in memory.
"""

from __future__ import annotations

import contextlib
import sqlite3
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import structlog

from proto.errors import UnavailableError, reason_of
from proto.monitoring.history import DeploymentMark, History
from worker.history.samples import Sample
from worker.history.schema import connect, is_damage
from worker.history.writing import write_samples

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


BYTES_MAX = 128 << 20
"""The size that the file never exceeds."""
UNSAVED_MAX = 360
"""How many samples of the machine, and how many deployments, wait for a disk that is full."""


class HistoryFile:
    """One node's history.

    Attributes:
        fault: why the last write has failed; "" if it has not.
    """

    def __init__(self, path: Path, bytes_max: int = BYTES_MAX) -> None:
        """Use a file, which need not exist."""
        self.fault = ""
        self._path = path
        self._bytes_max = bytes_max
        self._samples: deque[Sample] = deque(maxlen=UNSAVED_MAX)
        self._deployments: deque[DeploymentMark] = deque(maxlen=UNSAVED_MAX)

    def write(self, sample: Sample | None, deployments: Iterable[DeploymentMark] = ()) -> None:
        """Store a sample. If that fails, its part about the machine waits for the next call."""
        samples = [*self._samples, sample] if sample else [*self._samples]
        versions = [*self._deployments, *deployments]
        try:
            self._use(lambda db: write_samples(db, samples, versions, self._bytes_max))
        except UnavailableError as error:
            if not self.fault:
                log.warning("history_not_saved", reason=error.message)
            self.fault = error.message
            if sample:
                self._samples.append(sample._replace(services=None, requests={}))
            self._deployments = deque(versions, maxlen=UNSAVED_MAX)
        else:
            if self.fault:
                log.info("history_saved_again")
            self.fault = ""
            self._samples.clear()
            self._deployments.clear()

    def read(
        self, until: int, span_seconds: int, service_id: str = "", *, with_services: bool = False
    ) -> History:
        """Return the history of a service, or of the machine.

        Raises:
            UnavailableError: the disk fails.
        """
        from worker.history.queries import read_history  # noqa: PLC0415 -- only when asked

        return self._use(
            lambda db: read_history(
                db, until, span_seconds, service_id, with_services=with_services
            )
        )

    def read_requests(self, until: int, span_seconds: int, routes: Sequence[str]) -> History:
        """Return the requests of some routes.

        Raises:
            UnavailableError: the disk fails.
        """
        from worker.history.queries import read_requests  # noqa: PLC0415 -- only when asked

        return self._use(lambda db: read_requests(db, until, span_seconds, routes))

    def _use[T](self, act: Callable[[sqlite3.Connection], T]) -> T:
        """Call a function with the open file; if that is damaged, again after a repair."""
        try:
            try:
                with contextlib.closing(connect(self._path, self._bytes_max)) as db:
                    return act(db)
            except (sqlite3.Error, UnicodeDecodeError) as error:
                if not is_damage(error, self._path):
                    raise
                from worker.history.salvage import salvage  # noqa: PLC0415 -- only then

                rows = salvage(self._path, self._bytes_max)
                log.warning("history_repaired", reason=reason_of(error), rows_saved=rows)
            with contextlib.closing(connect(self._path, self._bytes_max)) as db:
                return act(db)
        except (sqlite3.Error, OSError) as error:
            raise UnavailableError(f"cannot use {self._path}: {error}") from error
