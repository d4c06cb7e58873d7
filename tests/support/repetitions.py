"""Cases that repeat others with another seed, size or runtime; `make repetitions` runs them."""

import os


def choose_cases(usual, repeated):
    """Return `usual`, or `repeated` in `make repetitions`."""
    return repeated if os.environ.get("SWARM_REPETITIONS") else usual
