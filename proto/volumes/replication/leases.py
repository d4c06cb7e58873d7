"""The right of a volume's owner to answer clients, and what its grantors know of it. Pure.

The owner holds a lease from the leader, or from all its standbys together. A promotion needs the
leader and one standby, so it waits for the `Promise` of each. Times are those of each node's own
monotonic clock, and only durations travel.

Invariant: whenever the owner's kernel lets traffic pass, the leader's promise has not ended, or
that of each standby which has heard from this owner.
"""

from __future__ import annotations

import math
from collections.abc import Collection

import msgspec

LEASE_SECONDS = 8.0
RENEW_SECONDS = 1.0
RESTART_SECONDS = 70.0
"""The lease while a daemon restarts; the managers wait for it for a minute."""
EXTENSION_SECONDS_MAX = 600.0
"""The lease that a standby grants before its host shuts down."""
LEADER = ""
"""The grantor that is no standby."""

_SAFE_SHARE = 0.97
"""The owner uses so much of a grant, since clocks run at different rates."""


class LeaseRequest(msgspec.Struct, frozen=True):
    """Asks for a lease of `seconds`.

    Attributes:
        held: how long the owner can answer without this grant.
        seen: the token of the last grant that it has taken from this grantor.
    """

    seconds: float = 0.0
    held: float = 0.0
    seen: str = ""

    @property
    def longest(self) -> float:
        """How long the owner can answer if it gets the grant."""
        return max(self.seconds, self.held)


class Grant(msgspec.Struct, frozen=True):
    """A lease, counted from when it was asked for. It replaces the grantor's former one."""

    seconds: float
    token: str


class Promise:
    """Until when a grantor has to assume that the owner answers."""

    def __init__(self, until: float, incarnation: str) -> None:
        """Begin with what a predecessor may have granted; `incarnation` is never used twice."""
        self.until = until
        self._incarnation = incarnation
        self._count = 0

    def grant(self, request: LeaseRequest, now: float) -> Grant:
        """Grant a lease. The promise only shortens if no earlier grant can still be under way."""
        is_complete = request.seen == self._token
        end = now + request.longest
        self.until = end if is_complete else max(self.until, end)
        self._count += 1
        return Grant(request.seconds, self._token)

    def note(self, held: float, now: float) -> None:
        """Cover a lease that the owner has from others."""
        self.until = max(self.until, now + held)

    @property
    def _token(self) -> str:
        return f"{self._incarnation}.{self._count}"


class Lease:
    """The grants that an owner holds.

    Attributes:
        enforced_until: until when its kernel may let traffic pass; infinite without a fence.
    """

    def __init__(self, enforced_until: float) -> None:
        """Begin without a grant."""
        self.enforced_until = enforced_until
        self._until: dict[str, float] = {}
        self._seen: dict[str, str] = {}
        self._own_until = -math.inf

    def begin_fencing(self, now: float) -> None:
        """Give an owner that had no standby the time to get its first grant."""
        self._own_until = now + LEASE_SECONDS * _SAFE_SHARE

    def ask(
        self, grantor: str, seconds: float, standbys: Collection[str], now: float
    ) -> LeaseRequest:
        """Return a request. Only the answer to the last one of each grantor may be taken."""
        end = max(self.enforced_until, self.find_end(standbys), self._until.get(grantor, now), now)
        return LeaseRequest(seconds, (end - now) / _SAFE_SHARE, self._seen.get(grantor, ""))

    def take(self, grantor: str, grant: Grant, asked_at: float) -> None:
        """Count a grant."""
        self._until[grantor] = asked_at + min(grant.seconds, EXTENSION_SECONDS_MAX) * _SAFE_SHARE
        self._seen[grantor] = grant.token

    def find_end(self, standbys: Collection[str]) -> float:
        """Return when the lease ends; `standbys` are those that could be promoted."""
        together = min((self._until.get(node, -math.inf) for node in standbys), default=-math.inf)
        return max(self._until.get(LEADER, -math.inf), together, self._own_until)


def is_extension(seconds: float) -> bool:
    """Tell whether a grantor has to store a promise, since a successor would not assume it."""
    return seconds > LEASE_SECONDS + 1e-6


def is_valid(request: LeaseRequest) -> bool:
    """Tell whether a request is within what an owner can hold."""
    return all(0 <= n <= EXTENSION_SECONDS_MAX + 1 for n in (request.seconds, request.held))
