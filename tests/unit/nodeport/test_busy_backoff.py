"""Nodes try less often while managers are too busy to answer."""

from unittest.mock import Mock

import pytest

from nodeport.sessions.turn import BusyBackoff


@pytest.mark.parametrize(
    ("seconds", "spread", "expected"),
    [(16, None, [4, 32, 64]), (16, 20, [4, 32, 40]), (16, 0, [0, 0, 0]), (1.5, None, [0, 0, 0])],
)
def test_longest_pauses_after_failed_attempts(seconds, spread, expected):
    """There are none in a small cluster, or after an attempt at a dead manager."""
    backoff, pauses = BusyBackoff(Mock(uniform=max)), []
    for now in (1000, 2000, 3000):
        backoff.note_failure(now - seconds, now, spread)
        pauses.append(backoff.seconds_left(now))
    assert pauses == expected
    backoff.reset()
    assert backoff.seconds_left(3000) == 0
