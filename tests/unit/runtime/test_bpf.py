"""A shortened seccomp filter answers as the original does."""

import random
import struct

import pytest

from tests.filters import answer, instructions
from worker.runtime.bpf import shortened


def packed(*program):
    """Write instructions as the kernel takes them."""
    return b"".join(struct.pack("=HBBI", *one) for one in program)


def random_filter(rng, length):
    """Make rows of comparisons with far jumps, with some of all other instructions in between."""
    program, value, target = [(0x20, 0, 0, 0)], 0, 0
    for place in range(1, length):
        room = min(255, length - place + 2)
        if target <= place or rng.random() < 0.1:
            value, target = rng.randrange(300), place + 1 + rng.randint(0, room)
        value += rng.choice((1, 1, 1, 1, 2, 0))
        rare = (
            (0x20, 0, 0, rng.choice((0, 4))),
            (0x54, 0, 0, rng.randrange(512)),
            (0x05, 0, 0, rng.randrange(3)),
            (rng.choice((0x15, 0x25, 0x35, 0x45)), rng.randint(0, room), rng.randrange(3), value),
        )
        usual = (0x15, target - place - 1, 0, value)
        program.append(rng.choice(rare) if rng.random() < 0.08 else usual)
    return packed(*program, *((0x06, 0, 0, result) for result in range(4)))


def test_random_filters_keep_their_answers():
    """Also those that are too long for a jump to reach their end."""
    changed = []
    for seed in range(60):
        rng = random.Random(seed)
        original = random_filter(rng, rng.choice((20, 100, 700)))
        old, new = instructions(original), instructions(shortened(original))
        changed += [len(new)] if new != old else []
        for number in range(350):
            words = (number, rng.randrange(350))
            assert answer(old, words) == answer(new, words), (seed, words)
    assert len(changed) > 20
    assert max(changed) > 300


@pytest.mark.parametrize("odd", [(0x07, 0, 0, 0), (0x15, 200, 0, 0), (0x05, 0, 0, 200)])
def test_what_is_not_understood_stays(odd):
    """An unknown operation, and jumps beyond the end."""
    row = [*((0x15, 9 - value, 0, value) for value in range(9)), (6, 0, 0, 0), (6, 0, 0, 1)]
    assert len(instructions(shortened(packed(*row)))) == 4
    assert shortened(packed(odd, *row)) == packed(odd, *row)
