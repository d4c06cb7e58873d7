"""How many requests a caller may have in progress. Pure."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

# Source: ten times the 50 of docker/cli, cli/command/container/utils.go (parallelOperation).
_REQUESTS_MAX = 512
# After a rejection, a flow has this limit until it is down to half of it. Otherwise a flood would
# leave a full queue, which the usual load keeps from draining for minutes.
_BUSY_REQUESTS_MAX = 64
# With this many requests of all callers, every flow has the smaller limit.
_BUSY_REQUESTS = 2048


class Flow(NamedTuple):
    """The requests of one caller for one method and path pattern."""

    caller: str
    endpoint: str


class RequestCounts:
    """Counts requests in progress. A flow at its limit does not use up that of another."""

    def __init__(self) -> None:
        """Begin without requests."""
        self._counts: Counter[Flow] = Counter()
        self._total = 0
        self._flooding: set[Flow] = set()

    def admit(self, flow: Flow) -> str:
        """Count a request and return "", or return why it is rejected."""
        is_busy = flow in self._flooding or self._total >= _BUSY_REQUESTS
        limit = _BUSY_REQUESTS_MAX if is_busy else _REQUESTS_MAX
        if self._counts[flow] >= limit:
            self._flooding.add(flow)
            return (
                f"too many requests: you already have {self._counts[flow]} in progress for "
                f"{flow.endpoint}, and this node's current limit is {limit}. This one was not "
                "carried out: retry it, and send fewer at a time"
            )
        self._counts[flow] += 1
        self._total += 1
        return ""

    def release(self, flow: Flow) -> None:
        """Stop counting an admitted request."""
        self._total -= 1
        self._counts[flow] -= 1
        if self._counts[flow] <= _BUSY_REQUESTS_MAX // 2:
            self._flooding.discard(flow)
        if not self._counts[flow]:
            del self._counts[flow]

    def check(self) -> None:
        """Assert that the counts add up."""
        assert self._total == self._counts.total()
        assert self._flooding <= self._counts.keys()
        assert all(0 < count <= _REQUESTS_MAX for count in self._counts.values())
