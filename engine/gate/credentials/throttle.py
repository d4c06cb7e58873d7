"""Limits the guessing of passwords and TOTP codes. Pure.

An attempt is charged when it begins, so that parallel ones count, and refunded if it succeeds. It
needs room in three leaky buckets:

- that of its account and source together, which is the smallest. An attempt that it rejects is not
  charged to the others, so one source cannot fill an account's bucket, and guessing at one account
  does not keep out others behind the same address;
- that of its source, against trying a password on many accounts;
- that of its account, against many sources. It does not apply to a source from which the user has
  signed in before.

No bucket is shared by all callers. Names that no account has are treated like all others.

An admitted attempt gets a penalty, by which it queues for its hash. That remembers the failures of
a source for much longer, so a slow guesser with many addresses still waits behind real users.
"""

from __future__ import annotations

import ipaddress
import math
from collections import OrderedDict
from collections.abc import Hashable

from proto.errors import TooManyRequestsError
from proto.parsing.address import ip_of

PAIR_BURST = 10
PAIR_REFILL_SECONDS = 30.0
SOURCE_BURST = 30
SOURCE_REFILL_SECONDS = 2.0
ACCOUNT_BURST = 30
ACCOUNT_REFILL_SECONDS = 10.0
CODE_BURST = 5
CODE_REFILL_SECONDS = 600.0
FAILURE_MEMORY_SECONDS = 60.0
FAILURES_REMEMBERED_MAX = 60
KNOWN_PENALTY = 0.5
CLEAN_PENALTY = 1.0
"""The penalty of a source without recent failures; one that the user has used before has less."""
KEYS_MAX = 10_000
"""How many keys each table remembers; the one that was charged longest ago goes first."""


def network_of(source: str) -> str:
    """Return what counts as one source: an IPv4 address, or an IPv6 network of 64 bits."""
    address = ip_of(source.partition("%")[0])
    if isinstance(address, ipaddress.IPv6Address):
        return str(ipaddress.IPv6Network((address, 64), strict=False))
    return "local" if address is None else str(address)


class _Buckets:
    """Leaky buckets, each stored as the time at which it will be empty."""

    def __init__(self, burst: int, refill_seconds: float) -> None:
        self._burst = burst
        self._seconds = refill_seconds
        self._empty_at: OrderedDict[Hashable, float] = OrderedDict()

    def level(self, key: Hashable, now: float) -> float:
        return max(0.0, self._empty_at.get(key, now) - now) / self._seconds

    def wait(self, key: Hashable, now: float) -> float:
        """Return the seconds until there is room for an attempt."""
        return max(0.0, round(self.level(key, now) + 1 - self._burst, 6)) * self._seconds

    def charge(self, key: Hashable, now: float) -> None:
        empty_at = max(now, self._empty_at.pop(key, now)) + self._seconds
        self._empty_at[key] = min(empty_at, now + self._burst * self._seconds)
        if len(self._empty_at) > KEYS_MAX:
            self._empty_at.popitem(last=False)

    def refund(self, key: Hashable) -> None:
        if key in self._empty_at:
            self._empty_at[key] -= self._seconds

    def __len__(self) -> int:
        return len(self._empty_at)


def _reject(what: str, seconds: float) -> None:
    if seconds > 0:
        raise TooManyRequestsError(f"too many {what}: try again in {math.ceil(seconds)} s")


class Throttle:
    """The recent attempts to sign in. `account` is a short text, or "" if no password is tried."""

    def __init__(self) -> None:
        """Begin with empty buckets."""
        self._pairs = _Buckets(PAIR_BURST, PAIR_REFILL_SECONDS)
        self._sources = _Buckets(SOURCE_BURST, SOURCE_REFILL_SECONDS)
        self._accounts = _Buckets(ACCOUNT_BURST, ACCOUNT_REFILL_SECONDS)
        self._codes = _Buckets(CODE_BURST, CODE_REFILL_SECONDS)
        self._failures = _Buckets(FAILURES_REMEMBERED_MAX, FAILURE_MEMORY_SECONDS)
        self._known: OrderedDict[tuple[str, str], None] = OrderedDict()

    def _buckets(self, source: str, account: str) -> list[tuple[_Buckets, Hashable]]:
        network = network_of(source)
        buckets: list[tuple[_Buckets, Hashable]] = [(self._sources, network)]
        if account:
            buckets.append((self._pairs, (network, account)))
        if account and (network, account) not in self._known:
            buckets.append((self._accounts, account))
        return buckets

    def admit(self, source: str, account: str, now: float) -> float:
        """Charge an attempt; return its penalty, which is positive and grows with failures.

        Raises:
            TooManyRequestsError: a bucket is full; nothing was charged.
        """
        buckets = self._buckets(source, account)
        _reject("failed sign-in attempts", max(table.wait(key, now) for table, key in buckets))
        network = network_of(source)
        if (network, account) in self._known:
            penalty = KNOWN_PENALTY + self._pairs.level((network, account), now)
        else:
            penalty = CLEAN_PENALTY + self._failures.level(network, now)
        for table, key in (*buckets, (self._failures, network)):
            table.charge(key, now)
        return penalty

    def succeeded(self, source: str, account: str) -> None:
        """Refund an attempt, and remember its source as one of the user's."""
        for table, key in (*self._buckets(source, account), (self._failures, network_of(source))):
            table.refund(key)
        if account:
            pair = network_of(source), account
            self._known[pair] = self._known.pop(pair, None)
            if len(self._known) > KEYS_MAX:
                self._known.popitem(last=False)

    def admit_code(self, account_id: str, now: float) -> None:
        """Charge a TOTP code. Only somebody who has the password gets this far.

        Raises:
            TooManyRequestsError: too many were wrong.
        """
        _reject("wrong TOTP codes", self._codes.wait(account_id, now))
        self._codes.charge(account_id, now)

    def code_succeeded(self, account_id: str) -> None:
        """Refund a code."""
        self._codes.refund(account_id)

    def check(self) -> None:
        """Verify that memory is bounded."""
        buckets = (self._pairs, self._sources, self._accounts, self._codes, self._failures)
        for table in (*buckets, self._known):
            assert len(table) <= KEYS_MAX
