"""The leader's record of what the clients of each task get: answers, failures, or a wait. Pure.

Any status below 500 is an answer, and a request that its client has abandoned is nothing. A request
counts as waiting only at a task that has answered none, so slow requests and streams are normal.
The record is never stored, and times are monotonic.
"""

from __future__ import annotations

from math import inf
from typing import NamedTuple

import msgspec

from proto.ids import ServiceID, TaskID

RECENT_SECONDS = 30.0
"""For how long a failure says something about the present."""
ANSWERING_SECONDS = 10.0
"""A task that has given no answer for this long may hang."""
FAILURES_MIN = 3
"""Fewer failed requests say nothing about a version."""
_WAITING_SECONDS = 3.0
"""Proxies report waiting requests every second."""
_KEPT_SECONDS = 3600.0
"""How long a record outlasts its last request."""


class _Record(msgspec.Struct):
    answered: int = 0
    failed: int = 0
    answered_at: float = -inf
    failed_at: float = -inf
    waiting_since: float = -inf
    waiting_at: float = -inf

    @property
    def seen_at(self) -> float:
        return max(self.answered_at, self.failed_at, self.waiting_at)

    def add(self, answered: int, failed: int, waiting: int, now: float) -> None:
        self.answered += answered
        self.failed += failed
        self.answered_at = now if answered else self.answered_at
        self.failed_at = now if failed else self.failed_at
        if waiting:
            if now - self.waiting_at > RECENT_SECONDS:
                self.waiting_since = now
            self.waiting_at = now


class Rollout(NamedTuple):
    """A version of a service since an update to it began or was resumed, by `started_at`."""

    spec_version: int
    started_at: float


class Outcome(NamedTuple):
    """What the clients of a service have got.

    Attributes:
        answering: the tasks that have lately answered requests, and failed none.
        is_unanswered: whether the present version has lately had requests, and never answered one.
        failed: how many it has failed, if it never answered one.
        waited_seconds: for how long requests have been waiting at it, if it never answered one.
    """

    answering: frozenset[TaskID] = frozenset()
    is_unanswered: bool = False
    failed: int = 0
    waited_seconds: float = 0.0


class Outcomes:
    """The records of all services."""

    def __init__(self) -> None:
        """Start without any."""
        self._tasks: dict[ServiceID, dict[TaskID, _Record]] = {}
        self._rollouts: dict[ServiceID, tuple[Rollout, _Record]] = {}
        self._swept_at = 0.0

    def add(
        self,
        service_id: ServiceID,
        task_id: TaskID,
        rollout: Rollout | None,
        counts: tuple[int, int, int],
        now: float,
    ) -> None:
        """Take a task's answered, failed and waiting requests; `rollout` if it is of the last."""
        self._tasks.setdefault(service_id, {}).setdefault(task_id, _Record()).add(*counts, now)
        if rollout is not None:
            known = self._rollouts.get(service_id)
            if known is None or known[0] != rollout:
                known = self._rollouts[service_id] = (rollout, _Record())
            known[1].add(*counts, now)
        if now - self._swept_at > RECENT_SECONDS:
            self._sweep(now)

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

    def read(self, service_id: ServiceID, rollout: Rollout | None, now: float) -> Outcome:
        """Return what is known of a service, whose present version is that of `rollout`."""
        answering = frozenset(
            task_id
            for task_id, record in self._tasks.get(service_id, {}).items()
            if now - record.answered_at <= ANSWERING_SECONDS
            and now - record.failed_at > RECENT_SECONDS
        )
        known, record = self._rollouts.get(service_id, (None, None))
        if record is None or known != rollout or record.answered:
            return Outcome(answering)
        is_waiting = now - record.waiting_at <= _WAITING_SECONDS
        return Outcome(
            answering,
            is_unanswered=is_waiting or now - record.failed_at <= RECENT_SECONDS,
            failed=record.failed,
            waited_seconds=now - record.waiting_since if is_waiting else 0.0,
        )
