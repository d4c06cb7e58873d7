"""Turns the totals of HAProxy's `show stat` into counts for routes and tasks. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

import msgspec

from proto.ids import TaskID
from proto.routing.proxy import RouteCounters
from worker.proxy import pools
from worker.proxy.plan import Layout, ServerName, route_name

_BACKEND = "BACKEND"
_RESPONSES = ("hrsp_2xx", "hrsp_3xx", "hrsp_4xx", "hrsp_5xx")
_FAILURES = ("econ", "eresp")
_FAILURE_ENTRY = re.compile(r"(?m)^\S+ ((\S+)/(\S+)/(\d+)) (\d+)$")


class Row(msgspec.Struct, frozen=True):
    """The totals of a server, or of a whole backend.

    Attributes:
        active: the requests and tunnels in flight.
        seconds: the mean time until a response begins, over about the last 1,024 requests.
        aborts: rises, by one or two, when a client leaves before the end of its response.
        answered: the requests that have not failed before their response began.
        failures: the failed connections and responses, which `errors` includes.
        retries: the requests that a pool has sent to this task, and then to its fallback.
        upgrades: the connections that have become tunnels, which count as no request.
        resets: the connections that a task has broken, which `errors` includes.
        refusals: the responses with a status from 400 to 499.
    """

    backend: str
    server: str
    active: int
    requests: int
    errors: int
    seconds: float
    aborts: int = 0
    answered: int = 0
    failures: int = 0
    retries: int = 0
    upgrades: int = 0
    resets: int = 0
    refusals: int = 0


def parse_stat(text: str) -> Iterator[Row]:
    """Yield the rows of the CSV from `show stat` that have had a request."""
    header, *lines = text.strip().removeprefix("# ").split("\n")
    column = {name: i for i, name in enumerate(header.split(","))}
    for line in lines:
        cells = line.split(",")
        if cells[column["stot"]] == "0":
            continue
        names = (
            "scur",
            "ctime",
            "rtime",
            "srv_abrt",
            "cli_abrt",
            "hrsp_other",
            *_RESPONSES,
            *_FAILURES,
        )
        value = {name: int(cells[column[name]] or 0) for name in names}
        # A backend has counted its servers' failures already, as the 5xx that it sent for them.
        failures = 0 if cells[1] == _BACKEND else sum(value[name] for name in _FAILURES)
        # A request has no status if its client leaves while the task accepts no connection.
        unconnected = value["hrsp_other"] if cells[1] == _BACKEND else 0
        answered = sum(value[name] for name in _RESPONSES) - value["hrsp_5xx"] + unconnected
        # A response that breaks off was counted as a request when it began.
        failed, broken = value["hrsp_5xx"] + failures, value["srv_abrt"]
        if cells[1] in pools.FALLBACK_SERVERS:
            # The route's backend has counted the responses.
            failed, broken = failures, 0
        yield Row(
            backend=cells[0],
            server=cells[1],
            active=value["scur"],
            requests=answered + failed,
            errors=failed + broken,
            seconds=(value["ctime"] + value["rtime"]) / 1000,
            aborts=unconnected if cells[1] == _BACKEND else value["cli_abrt"],
            answered=answered,
            failures=failures,
            retries=int(cells[column["wretr"]] or 0) if cells[0].endswith(pools.SUFFIX) else 0,
            upgrades=int(cells[column["hrsp_1xx"]] or 0) if "hrsp_1xx" in column else 0,
            resets=broken,
            refusals=value["hrsp_4xx"],
        )


def _find_own_totals(backend: Row, servers: Sequence[Row]) -> tuple[int, int]:
    """Return the requests and errors of a backend or a pool that count for none of its tasks.

    A backend counts a request later than its server, so these may fall for a while.
    """
    if backend.backend.endswith(pools.SUFFIX):
        errors = sum(row.errors for row in servers if row.server in pools.FALLBACK_SERVERS)
        return backend.answered - sum(row.answered for row in servers) + errors, errors
    return (
        backend.requests - sum(row.requests for row in servers),
        backend.errors - sum(row.errors for row in servers),
    )


class _Refusals(msgspec.Struct):
    """Takes a task's refusals of uploads out of its errors.

    A task that refuses an upload may close without reading it. HAProxy counts that like a response
    that breaks off. So each 4xx excuses one reset in the same reading or the next. If that was a
    real failure before a response, the 502 still counts for the route.
    """

    last: Row
    unused: int = 0
    resets: int = 0
    failures: int = 0

    def excuse(self, row: Row) -> Row:
        """Return the next reading of a server without the resets that are excused so far."""
        last, self.last = self.last, row
        refusals = row.refusals - last.refusals
        resets = max(0, min(row.resets - last.resets, self.unused + refusals))
        self.unused = min(refusals, self.unused + refusals - resets)
        self.resets += resets
        self.failures += max(0, min(resets, row.failures - last.failures))
        return msgspec.structs.replace(
            row,
            requests=row.requests - self.failures,
            errors=row.errors - self.failures - self.resets,
        )


class Tally:
    """Remembers which part of one process's totals has been reported."""

    def __init__(self) -> None:
        self._reported: dict[ServerName, tuple[int, int]] = {}
        self._earlier: dict[ServerName, tuple[int, int]] = {}
        self._aborts: dict[ServerName, int] = {}
        self._refusals: dict[ServerName, _Refusals] = {}
        self._retries: dict[ServerName, tuple[int, int, int]] = {}
        self._errors = 0
        self._failures: dict[str, int] = {}
        self._visitors: dict[ServerName, list[tuple[int, int]]] = {}

    def has_new_errors(self, rows: Sequence[Row]) -> bool:
        """Tell whether a task has failed a request since the previous call."""
        before, self._errors = self._errors, sum(r.errors for r in rows if r.server != _BACKEND)
        return self._errors != before

    def note_visitors(self, text: str) -> None:
        """Take what `show map` says of `maps.FAILURES`, for the next counts of its servers."""
        for key, backend, server, visitor, total in _FAILURE_ENTRY.findall(text):
            if (count := int(total) - self._failures.get(key, 0)) > 0:
                self._failures[key] = int(total)
                if server not in pools.FALLBACK_SERVERS:
                    self._visitors.setdefault((backend, server), []).append((int(visitor), count))

    def advance(self, rows: Sequence[Row], layout: Layout) -> list[RouteCounters]:
        """Return what is new in the rows, in which servers precede their backend."""
        routes = {backend: route_name(key) for key, backend in layout.backends.items()}
        counted = []
        by_servers: dict[str, list[Row]] = {}
        aborts: dict[str, int] = {}
        for row in self._excuse_refusals(rows):
            server = layout.servers.get(row.backend, {}).get(row.server)
            route = routes.get(row.backend.removesuffix(pools.SUFFIX), "")
            if row.server != _BACKEND:
                by_servers.setdefault(row.backend, []).append(row)
            if server is not None:
                retried = self._advance_retries(row)
                totals = (row.requests + retried, row.errors + retried)
            elif row.server == _BACKEND and route:
                totals = _find_own_totals(row, by_servers.get(row.backend, []))
            else:
                continue
            if server is not None and (waiting := self._count_waiting(row)):
                counted.append(RouteCounters(route, server.task_id, waiting=waiting))
            aborts[row.backend] = aborts.get(row.backend, 0) + self._advance_aborts(row)
            before = self._reported.get((row.backend, row.server), (0, 0))
            requests, errors = max(0, totals[0] - before[0]), max(0, totals[1] - before[1])
            if server is None:
                errors = min(requests, errors)
            else:
                # A response may break off after its request has been reported.
                requests = max(requests, errors)
            if requests:
                self._reported[row.backend, row.server] = (before[0] + requests, before[1] + errors)
                task_id = TaskID("") if server is None else server.task_id
                seconds = 0.0 if server is None else requests * row.seconds
                # HAProxy counts an abandoned request as a 4xx of its own, like one that it denies.
                abandoned = 0 if server else min(requests - errors, aborts[row.backend])
                visitors = tuple(self._visitors.pop((row.backend, row.server), ()))
                counted.append(
                    RouteCounters(
                        route, task_id, requests, errors, seconds, abandoned, visitors=visitors
                    )
                )
        return counted

    def _excuse_refusals(self, rows: Sequence[Row]) -> Iterator[Row]:
        """A pool takes no uploads. A backend's totals include those of its servers."""
        excused = 0
        for row in rows:
            if row.backend.endswith(pools.SUFFIX):
                yield row
            elif row.server == _BACKEND:
                yield msgspec.structs.replace(row, errors=row.errors - excused)
                excused = 0
            else:
                first = _Refusals(Row(row.backend, row.server, 0, 0, 0, 0.0))
                refusals = self._refusals.setdefault((row.backend, row.server), first)
                yield refusals.excuse(row)
                excused += refusals.resets

    def _count_waiting(self, row: Row) -> int:
        """Return the requests that have arrived since a task's last answer, and are in flight.

        A stream begins with an answer. So the fewest in flight since then include all streams.
        """
        answers, earlier = self._earlier.get((row.backend, row.server), (0, 0))
        total = row.answered + row.upgrades
        earlier = row.active if total != answers else min(earlier, row.active)
        self._earlier[row.backend, row.server] = (total, earlier)
        return row.active - earlier

    def _advance_retries(self, row: Row) -> int:
        """Return the total of a task's failures that show only as retries; a reset shows twice."""
        total, retries, failures = self._retries.get((row.backend, row.server), (0, 0, 0))
        total += max(0, (row.retries - retries) - (row.failures - failures))
        self._retries[row.backend, row.server] = (total, row.retries, row.failures)
        return total

    def _advance_aborts(self, row: Row) -> int:
        before = self._aborts.get((row.backend, row.server), 0)
        self._aborts[row.backend, row.server] = row.aborts
        return max(0, row.aborts - before)
