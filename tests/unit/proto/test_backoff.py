"""The exponential backoff that all retries share."""

import random

from proto.system.backoff import Backoff, compute_pause, grow_pause


def test_all_forms_double_up_to_the_limit():
    """The three forms give the same pauses."""
    expected = [0.5, 1, 2, 3, 3]
    backoff = Backoff(0.5, 3)
    assert [backoff.next_seconds() for _ in expected] == expected
    assert [compute_pause(count, 0.5, 3) for count in range(5)] == expected
    assert [grow_pause(last, 0.5, 3) for last in [0, *expected[:-1]]] == expected


def test_many_failures_do_not_overflow():
    """A float has only 1024 doublings."""
    backoff = Backoff(1e-9, 3600)
    assert [backoff.next_seconds() for _ in range(5000)][-1] == 3600
    assert compute_pause(10**30, 1e-9, 3600) == 3600


def test_reset_and_slow_down():
    """Reading `seconds` does not advance it."""
    backoff = Backoff(2, 60, factor=1.5)
    backoff.slow_down()
    assert backoff.next_seconds() == 60
    backoff.reset()
    assert [backoff.seconds, backoff.next_seconds(), backoff.next_seconds()] == [2, 2, 3]


def test_jitter_follows_the_seed_and_does_not_accumulate():
    """Each pause lies in the upper half of the exact one."""
    first, second = (Backoff(1, 8, rng=random.Random(1)) for _ in range(2))
    for longest in [1, 2, 4, *[8] * 50]:
        pause = first.next_seconds()
        assert longest / 2 <= pause < longest
        assert second.next_seconds() == pause
