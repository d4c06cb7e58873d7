"""The record of what the clients of each route and task get: answers, failures, or a wait. Pure.

Any status below 500 is an answer, and a request that its client has abandoned is nothing. A request
counts as waiting only if its task has answered none since it arrived, so slow requests beside quick
ones, and streams, are normal. The leader has the record of all proxies, and each proxy its own. It
is never stored, and times are monotonic.
"""

from __future__ import annotations

from collections import Counter, deque
from functools import reduce
from math import inf
from typing import NamedTuple

import msgspec

from proto.ids import ServiceID, TaskID

RATE_SECONDS = 10.0
"""Over how long requests are counted and rates are averaged."""
RECENT_SECONDS = 30.0
"""For how long a failure says something about the present."""
ANSWERING_SECONDS = 10.0
"""A task that has given no answer for this long may hang."""
FAILURES_MIN = 3
"""Fewer failed requests say nothing about a version."""
WAITING_SECONDS = 3.0
"""Proxies report waiting requests every second."""
VISITORS_MAX = 64
"""A visitor is a hash of a client's address, from 1 to this. Two that collide count as one."""
ANYBODY = 0
"""The visitor of a plain read of a route's front page, which cannot be a bad request."""
_KEPT_SECONDS = 3600.0
"""How long a record outlasts its last request."""


class Counts(NamedTuple):
    """Requests that were answered or have failed lately, and those that are waiting now.

    Attributes:
        is_avoided: whether a proxy has taken the task's share away, since it hangs.
        visitors: whose requests have failed, and how many, as far as that is known.
    """

    answered: int = 0
    failed: int = 0
    waiting: int = 0
    is_avoided: bool = False
    visitors: tuple[tuple[int, int], ...] = ()

    def plus(self, other: Counts) -> Counts:
        """Return the sum of both."""
        return Counts(
            self.answered + other.answered,
            self.failed + other.failed,
            self.waiting + other.waiting,
            self.is_avoided or other.is_avoided,
            self.visitors + other.visitors,
        )


class Record(msgspec.Struct):
    """What the clients of a task or a version have got, and when last."""

    answered: int = 0
    failed: int = 0
    answered_at: float = -inf
    failed_at: float = -inf
    waiting_since: float = -inf
    waiting_at: float = -inf

    @property
    def seen_at(self) -> float:
        """When it last had a request."""
        return max(self.answered_at, self.failed_at, self.waiting_at)

    def add(self, counts: Counts, now: float) -> None:
        """Take a report. A task that is avoided would still keep its clients waiting."""
        self.answered += counts.answered
        self.failed += counts.failed
        self.answered_at = now if counts.answered else self.answered_at
        self.failed_at = now if counts.failed else self.failed_at
        if counts.waiting or counts.is_avoided:
            if now - self.waiting_at > RECENT_SECONDS or self.answered_at >= self.waiting_at:
                self.waiting_since = now
            self.waiting_at = now


class _TaskRecord(Record):
    """It also has the counts of each recent second, and the last report of each proxy."""

    seconds: deque[tuple[int, Counts]] = msgspec.field(
        default_factory=lambda: deque(maxlen=int(RATE_SECONDS) + 1)
    )
    by_node: dict[str, tuple[float, Counts]] = {}

    def count(self, node_id: str, counts: Counts, now: float) -> None:
        self.add(counts, now)
        ended = Counts(counts.answered, counts.failed)
        if self.seconds and self.seconds[-1][0] == int(now):
            ended = ended.plus(self.seconds.pop()[1])
        self.seconds.append((int(now), ended))
        self.by_node[node_id] = (now, Counts(0, 0, counts.waiting, counts.is_avoided))

    def sum_recent(self, now: float) -> Counts:
        ended = (counts for second, counts in self.seconds if second >= now - RATE_SECONDS)
        open_ = (counts for at, counts in self.by_node.values() if now - at <= WAITING_SECONDS)
        return reduce(Counts.plus, (*ended, *open_), Counts())


class _RolloutRecord(Record):
    """It also has the failures that count against the version, since the last excuse."""

    failing_predecessor: int = 0
    first_failed_at: float = inf
    suspect: int = 0
    visitors: Counter[int] = msgspec.field(default_factory=Counter)
    blamed_at: float = -inf
    failing_since: float = -inf

    @property
    def blamed(self) -> int:
        """The failures of the visitor with the most are one, since its requests may be bad."""
        most = max((count for key, count in self.visitors.items() if key != ANYBODY), default=0)
        return min(self.suspect, self.visitors.total() - most + 1) if most else self.suspect

    def count(self, counts: Counts, now: float) -> None:
        before = self.blamed
        self.add(counts, now)
        self.suspect += counts.failed
        for visitor, count in counts.visitors:
            self.visitors[visitor] += count
        self.first_failed_at = min(self.first_failed_at, now if counts.failed else inf)
        self.blamed_at = now if self.blamed > before else self.blamed_at
        self.failing_since = self.failing_since if before >= FAILURES_MIN else now


class RouteTask(NamedTuple):
    """A route's name and a task; "" for the requests that the proxies have answered themselves."""

    route: str
    task_id: TaskID


class Rollout(NamedTuple):
    """A version of a service since an update to it began or was resumed, by `started_at`."""

    spec_version: int
    started_at: float


class Outcome(NamedTuple):
    """What the clients of a service have got.

    Attributes:
        answering: the tasks that have lately answered requests, and failed none.
        is_unanswered: whether the present version has lately had requests, and never answered one.
        failed: how many failures count against it, if it never answered one.
        waited_seconds: for how long requests have been waiting at it, if it never answered one.
        failing_seconds: how long ago `failed` reached `FAILURES_MIN`.
        has_answered: whether it has answered a request.
        failing_predecessor: the version before it, if that has failed its last requests; else 0.
        excused: how many of its failures do not count against it.
        first_failed_at: when it first failed a request, if it never answered one.
    """

    answering: frozenset[TaskID] = frozenset()
    is_unanswered: bool = False
    failed: int = 0
    waited_seconds: float = 0.0
    failing_seconds: float = 0.0
    has_answered: bool = False
    failing_predecessor: int = 0
    excused: int = 0
    first_failed_at: float = inf


class Outcomes:
    """The records of all services."""

    def __init__(self) -> None:
        """Start without any."""
        self._tasks: dict[ServiceID, dict[RouteTask, _TaskRecord]] = {}
        self._rollouts: dict[ServiceID, tuple[Rollout, _RolloutRecord]] = {}
        self._swept_at = 0.0

    def add(
        self,
        service_id: ServiceID,
        key: RouteTask,
        rollout: Rollout | None,
        counts: Counts,
        now: float,
        *,
        node_id: str = "",
    ) -> None:
        """Take what a node's proxy says of a task; `rollout` if the task is of the last one."""
        records = self._tasks.setdefault(service_id, {})
        (records.get(key) or records.setdefault(key, _TaskRecord())).count(node_id, counts, now)
        if rollout is not None:
            known = self._rollouts.get(service_id)
            if known is None or known[0] != rollout:
                record = _RolloutRecord()
                if known and known[1].failed_at > known[1].answered_at:
                    record.failing_predecessor = known[0].spec_version
                known = self._rollouts[service_id] = (rollout, record)
            known[1].count(counts, now)
        if now - self._swept_at > RECENT_SECONDS:
            self._sweep(now)

    def excuse(self, service_id: ServiceID) -> None:
        """Do not count the requests that the present version of a service has failed so far."""
        if (known := self._rollouts.get(service_id)) is not None:
            known[1].suspect, known[1].visitors = 0, Counter()

    def _sweep(self, now: float) -> None:
        self._swept_at = now
        self._tasks = {
            service_id: kept
            for service_id, records in self._tasks.items()
            if (kept := {k: r for k, r in records.items() if now - r.seen_at <= RECENT_SECONDS})
        }
        rollouts = self._rollouts.items()
        self._rollouts = {
            key: pair for key, pair in rollouts if now - pair[1].seen_at < _KEPT_SECONDS
        }

    def count_recent(self, service_id: ServiceID, now: float) -> dict[RouteTask, Counts]:
        """Return the requests of a service in the last `RATE_SECONDS`."""
        records = self._tasks.get(service_id, {}).items()
        return {key: record.sum_recent(now) for key, record in records}

    def read(self, service_id: ServiceID, rollout: Rollout | None, now: float) -> Outcome:
        """Return what is known of a service, whose present version is that of `rollout`."""
        records = self._tasks.get(service_id, {}).items()
        answering = frozenset(
            key.task_id
            for key, r in records
            if key.task_id and now - r.answered_at <= ANSWERING_SECONDS
        ) - {key.task_id for key, r in records if now - r.failed_at <= RECENT_SECONDS}
        known, record = self._rollouts.get(service_id, (None, None))
        if record is None or known != rollout:
            return Outcome(answering)
        blamed = record.blamed
        if record.answered:
            return Outcome(answering, has_answered=True, excused=record.failed - blamed)
        is_waiting = now - record.waiting_at <= WAITING_SECONDS
        return Outcome(
            answering,
            is_unanswered=is_waiting or now - record.blamed_at <= RECENT_SECONDS,
            failed=blamed,
            waited_seconds=now - record.waiting_since if is_waiting else 0.0,
            failing_seconds=now - record.failing_since if blamed >= FAILURES_MIN else 0.0,
            failing_predecessor=record.failing_predecessor,
            excused=record.failed - blamed,
            first_failed_at=record.first_failed_at,
        )
