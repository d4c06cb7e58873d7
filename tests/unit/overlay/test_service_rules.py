"""Slots of services: few moves, and one backend for each client with affinity."""

from __future__ import annotations

import collections

import pytest

from overlay.loadbalancer import service_rules


@pytest.mark.parametrize(
    ("current", "backends", "expected"),
    [
        ((), {"b", "a"}, ("a", "b")),
        (("a", "b"), {"a", "b", "c"}, ("a", "b", "c")),
        (("a", "b", "c"), {"b", "c"}, ("c", "b")),
        (("a", "b", "c"), {"a", "b"}, ("a", "b")),
        (("a", "b", "c"), {"a", "c", "d"}, ("a", "d", "c")),
        (("a", "b", "c"), {"c"}, ("c",)),
        (("a", "b"), set(), ()),
        (("a", "b"), {"a", "b"}, ("a", "b")),
    ],
)
def test_slots_move_as_little_as_possible(
    current: tuple[str, ...], backends: set[str], expected: tuple[str, ...]
) -> None:
    """A new backend takes the place of a former one, else the last one fills the gap."""
    assert service_rules.arranged(current, backends) == expected


def test_affinity_moves_only_clients_of_the_removed_backend() -> None:
    """Of 300 clients of three backends those of the other two stay when one goes."""
    clients = [f"10.0.1.{number}" for number in range(300)]
    before = {client: service_rules.assigned(client, ("a", "b", "c")) for client in clients}
    after = {client: service_rules.assigned(client, ("a", "b")) for client in clients}
    counts = collections.Counter(before.values())

    assert min(counts.values()) > 60
    assert [one for one in clients if before[one] != ("c",) and before[one] != after[one]] == []


def test_affinity_without_backend_is_no_backend() -> None:
    """The service refuses then, as others do."""
    assert service_rules.assigned("10.0.1.9", ()) == ()
