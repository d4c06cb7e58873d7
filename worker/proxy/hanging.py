"""Takes its share of a route's requests from a task that answers none, while another does. Pure.

Such a task is *avoided*: it keeps the smallest weight. So a route is never left without a server,
sticky clients stay, and a rare request finds out when the task answers again. Each proxy decides by
its own record, and so needs no leader.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from collections.abc import Set as AbstractSet
from math import inf

import msgspec
from msgspec.structs import replace

from proto.routing.outcomes import (
    ANSWERING_SECONDS,
    FAILURES_MIN,
    RECENT_SECONDS,
    WAITING_SECONDS,
    Counts,
    Record,
    RouteTask,
)
from proto.routing.proxy import RouteCounters
from worker.proxy.target import Target

SLOW_FACTOR = 3.0
"""A task may stay silent for this many times the mean response time of the others."""
_WEIGHT_MIN = 1


class _Watch(Record):
    """`waiting` is the most requests that have waited at once since the last answer."""

    waiting: int = 0
    latency_seconds: float = 0.0
    is_hanging: bool = False


class HangWatch(msgspec.Struct):
    """Finds the tasks that hang.

    One that has had no request for `RECENT_SECONDS` gets its share again, until a request waits.
    After twice that time it is forgotten.
    """

    avoided: frozenset[RouteTask] = frozenset()
    _watches: dict[RouteTask, _Watch] = {}

    def advance(self, counters: Sequence[RouteCounters], now: float) -> list[RouteCounters]:
        """Take the counts since the last call and set `avoided`; return a report of each hang."""
        self._record(counters, now)
        watches = self._watches.items()
        self._watches = {k: w for k, w in watches if now - w.seen_at <= 2 * RECENT_SECONDS}
        answering: dict[str, list[_Watch]] = {}
        for key, watch in self._watches.items():
            if now - watch.answered_at <= ANSWERING_SECONDS:
                answering.setdefault(key.route, []).append(watch)
        for key, watch in self._watches.items():
            watch.is_hanging = watch.is_hanging or _hangs(watch, answering.get(key.route, ()), now)
        hanging = {key: watch for key, watch in self._watches.items() if watch.is_hanging}
        self.avoided = frozenset(
            key
            for key, watch in hanging.items()
            if key.route in answering and now - watch.seen_at <= RECENT_SECONDS
        )
        # Otherwise the leader would take a version that is avoided for one without visitors.
        return [RouteCounters(key.route, key.task_id, is_avoided=True) for key in hanging]

    def _record(self, counters: Sequence[RouteCounters], now: float) -> None:
        sums: dict[RouteTask, Counts] = {}
        for counted in (counted for counted in counters if counted.task_id):
            key = RouteTask(counted.route, counted.task_id)
            sums[key] = counted.to_counts().plus(sums.get(key, Counts()))
            watch = self._watches.setdefault(key, _Watch())
            if counted.requests:
                watch.latency_seconds = counted.seconds / counted.requests
        for key, counts in sums.items():
            watch = self._watches[key]
            watch.add(counts, now)
            watch.waiting = max(watch.waiting, counts.waiting)
            if counts.answered:
                watch.waiting, watch.is_hanging = 0, False


def _hangs(watch: _Watch, answering: Iterable[_Watch], now: float) -> bool:
    """One client's slow request is no hang, nor a wait that is usual for the route."""
    if watch.waiting < FAILURES_MIN or now - watch.waiting_at > WAITING_SECONDS:
        return False
    others = (other.latency_seconds for other in answering if other is not watch)
    return now - watch.waiting_since >= max(
        ANSWERING_SECONDS, SLOW_FACTOR * min(others, default=inf)
    )


def avoid_tasks(target: Target, avoided: AbstractSet[RouteTask]) -> Target:
    """Return a target in which some tasks have the smallest weight."""
    changed = {}
    for name in sorted({key.route for key in avoided} & target.routes.keys()):
        item = target.routes[name]
        servers = {
            key: replace(server, weight=_WEIGHT_MIN)
            if RouteTask(name, server.task_id) in avoided
            else server
            for key, server in item.servers.items()
        }
        changed[name] = replace(item, servers=servers)
    return replace(target, routes={**target.routes, **changed}) if changed else target
