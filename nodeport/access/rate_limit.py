"""Limits how often each node may ask for something: a token bucket for each node. Pure."""

from __future__ import annotations

import msgspec

from proto.ids import NodeID


class Rate(msgspec.Struct, frozen=True, kw_only=True):
    """The size of a bucket (`burst`), and how many tokens are added to it each second."""

    burst: float
    per_second: float


class Allowance:
    """The token buckets of all nodes. A full bucket takes no memory."""

    def __init__(self, rate: Rate) -> None:
        """Begin with a full bucket for each node."""
        self._rate = rate
        # For each node, the time at which its bucket will be full again; oldest first.
        self._full_at: dict[NodeID, float] = {}

    def take(self, node_id: NodeID, now: float, count: float = 1.0) -> float:
        """Take tokens from a node's bucket and return 0.0, or return the seconds to wait for them.

        A request for more tokens than the bucket can hold succeeds when the bucket is full; the
        bucket then takes longer to fill up again.

        Args:
            node_id: the node that asks.
            now: the monotonic time in seconds.
            count: the number of tokens.
        """
        rate = self._rate
        self._forget(now)
        full_at = max(self._full_at.get(node_id, now), now)
        had = rate.burst - (full_at - now) * rate.per_second
        missing = min(count, rate.burst) - had
        if missing > 0.0:
            return missing / rate.per_second
        self._full_at.pop(node_id, None)
        self._full_at[node_id] = full_at + count / rate.per_second
        return 0.0

    def _forget(self, now: float) -> None:
        """Forget the buckets that are full again, beginning with the oldest."""
        while self._full_at:
            oldest = next(iter(self._full_at))
            if self._full_at[oldest] > now:
                return
            del self._full_at[oldest]
