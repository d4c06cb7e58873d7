"""When a node changes the key of its encrypted tunnels."""

import pytest

from overlay.wireguard.rekeying import (
    HEARD_SECONDS,
    KEY_SECONDS,
    SETTLE_SECONDS,
    End,
    KeyStep,
    awaited,
    current_of,
    next_step,
)

WALL = 1_000_000.0


def end(made_at, *, was_used=True, **ago):
    """Describe a device; `ago` says when each peer answered last, None for never."""
    handshakes = {peer: 0.0 if seconds is None else WALL - seconds for peer, seconds in ago.items()}
    return End(made_at=made_at, was_used=was_used, handshakes=handshakes)


def step(ends, now):
    """Return the next step at a time."""
    return next_step(ends, now=now, wall=WALL)


def test_a_key_is_replaced_when_it_is_old():
    """Not before."""
    ends = {0: end(10.0)}
    assert step(ends, 10.0 + KEY_SECONDS - 1.0) is KeyStep.NOTHING
    assert step(ends, 10.0 + KEY_SECONDS) is KeyStep.MAKE


@pytest.mark.parametrize("slot", [0, 1])
def test_the_new_end_is_used_when_all_that_talk_have_answered_it(slot):
    """Peers that have been silent for long are not waited for."""
    silent = HEARD_SECONDS + 1.0
    ends = {slot: end(0.0, a=5.0, b=5.0, c=silent, d=None)}
    other, later = 1 - slot, 100.0 + SETTLE_SECONDS
    ends[other] = end(100.0, was_used=False, a=1.0, b=None)
    assert awaited(ends, wall=WALL) == {"b"}
    assert step(ends, later) is KeyStep.NOTHING
    ends[other] = end(100.0, was_used=False, a=1.0, b=1.0)
    assert awaited(ends, wall=WALL) == frozenset()
    assert step(ends, later - 1.0) is KeyStep.NOTHING
    assert step(ends, later) is KeyStep.USE
    assert current_of(ends) == slot


def test_the_former_end_goes_when_nobody_uses_it():
    """A peer that hears nothing of the managers goes on sending to it."""
    ends = {0: end(0.0, a=5.0), 1: end(100.0, a=5.0)}
    assert current_of(ends) == 1
    later = 100.0 + 2 * SETTLE_SECONDS
    assert step(ends, later) is KeyStep.NOTHING
    ends[0] = end(0.0, a=HEARD_SECONDS + 1.0)
    assert step(ends, later - 1.0) is KeyStep.NOTHING
    assert step(ends, later) is KeyStep.REMOVE
