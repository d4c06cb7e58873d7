"""How often tests repeat a check: a few times in CI, and more often in the suite `repetitions`.

That suite runs the tests with the marker `repeated`, and sets SWARM_REPETITIONS=1. A higher number
multiplies its counts.
"""

import os

FACTOR = int(os.environ.get("SWARM_REPETITIONS", "0"))
FIRST_SEED = int(os.environ.get("SWARM_SIM_FIRST", "0"))


def choose_cases(usual, repeated):
    """Return `usual`, or `repeated` in the suite."""
    return repeated if FACTOR else usual


def choose_count(usual, repeated=None):
    """Return `usual`, or in the suite `repeated`, which by default is three times as much."""
    return FACTOR * (repeated or 3 * usual) or usual


def choose_seeds(usual, repeated=None):
    """Return the seeds of a simulation; SWARM_SIM_FIRST and SWARM_SIM_SEEDS select others."""
    count = int(os.environ.get("SWARM_SIM_SEEDS") or choose_count(usual, repeated))
    return range(FIRST_SEED, FIRST_SEED + count)
