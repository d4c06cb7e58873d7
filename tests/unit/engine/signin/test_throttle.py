"""The rate limits of sign-ins."""

import pytest

from engine.gate.credentials import throttle
from engine.gate.credentials.throttle import Throttle, network_of
from proto.errors import TooManyRequestsError


def admitted(limits, attempts, now=0.0):
    """Count the attempts that are let through."""
    count = 0
    for source, account in attempts:
        try:
            limits.admit(source, account, now)
        except TooManyRequestsError:
            continue
        count += 1
    return count


def test_one_source_cannot_lock_an_account_however_long_it_tries():
    """The user gets in from a new address at any moment."""
    limits = Throttle()
    for second in range(0, 3600, 5):
        admitted(limits, [("192.0.2.1", "alice")] * 20, second)
        assert admitted(limits, [(f"10.0.{second // 250}.{second % 250}", "alice")], second) == 1
        limits.succeeded(f"10.0.{second // 250}.{second % 250}", "alice")


def test_source_is_limited_across_accounts_and_recovers():
    """Other sources are not affected."""
    limits = Throttle()
    assert admitted(limits, [("192.0.2.1", f"user{i}") for i in range(100)]) == 30
    assert admitted(limits, [("192.0.2.2", "user1")]) == 1
    with pytest.raises(TooManyRequestsError, match="try again in 2 s"):
        limits.admit("192.0.2.1", "other", 0)
    assert admitted(limits, [("192.0.2.1", f"user{i}") for i in range(100)], 10) == 5


def test_account_is_limited_across_sources_except_those_of_its_user():
    """Other accounts are not affected."""
    limits = Throttle()
    limits.admit("198.51.100.1", "alice", 0)
    limits.succeeded("198.51.100.1", "alice")
    assert admitted(limits, [(f"192.0.2.{i}", "alice") for i in range(100)]) == 30
    assert limits.admit("198.51.100.1", "alice", 0) == throttle.KNOWN_PENALTY
    assert limits.admit("192.0.2.200", "bob", 0) == 1


def test_successes_cost_nothing_and_erase_no_failures():
    """An attacker's own account does not buy further guesses."""
    limits = Throttle()
    assert admitted(limits, [("192.0.2.1", f"user{i}") for i in range(29)]) == 29
    for _ in range(100):
        limits.admit("192.0.2.1", "own", 0)
        limits.succeeded("192.0.2.1", "own")
    assert admitted(limits, [("192.0.2.1", f"other{i}") for i in range(9)]) == 1


def test_slow_guesser_queues_behind_users():
    """It stays within the limits. A user behind the same address goes first, if known there."""
    limits = Throttle()
    limits.admit("192.0.2.1", "alice", 0)
    limits.succeeded("192.0.2.1", "alice")
    guesses = [limits.admit("192.0.2.1", f"user{now}", now) for now in range(0, 300, 30)]
    known, fresh = limits.admit("192.0.2.1", "alice", 300), limits.admit("192.0.2.2", "bob", 300)
    assert known < fresh < min(guesses[1:])


def test_memory_is_bounded(monkeypatch):
    """Whatever names and addresses come."""
    monkeypatch.setattr(throttle, "KEYS_MAX", 50)
    limits = Throttle()
    for i in range(200):
        limits.admit(f"10.0.0.{i}", f"user{i}", 0)
        limits.succeeded(f"10.0.0.{i}", f"user{i}")
        limits.admit_code(f"user{i}", 0)
        limits.check()


def test_ipv6_network_is_one_source():
    """One machine has all of its addresses."""
    assert (
        network_of("2001:db8::1") == network_of("2001:db8::ffff:2") != network_of("2001:db8:1::1")
    )
    assert network_of("fe80::1%eth0") == "fe80::/64"
