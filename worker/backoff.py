"""The pauses between an agent's attempts to reach a manager. Pure."""

from __future__ import annotations

import random

from proto.system import backoff

# Source: swarmkit agent/agent.go (100 ms to 8 s).
SECONDS_MIN = 0.1
SECONDS_MAX = 8.0


class Backoff(backoff.Backoff):
    """The shared backoff with the agent's limits, and with jitter."""

    def __init__(self, rng: random.Random, *, seconds_max: float = SECONDS_MAX) -> None:
        """Begin with the shortest pause."""
        super().__init__(SECONDS_MIN, seconds_max, rng=rng)
