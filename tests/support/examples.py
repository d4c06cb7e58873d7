"""How many examples the costly property tests try; `make properties` asks for many more."""

import os


def examples(usual):
    """Return the number of examples for a test that tries `usual` in `make test`."""
    return usual * int(os.environ.get("SWARM_EXAMPLES_FACTOR", "1"))
