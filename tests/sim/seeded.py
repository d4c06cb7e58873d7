"""A `proto.world.World` that follows from a seed, and in which nothing reaches the machine."""

import random

from cryptography.hazmat.primitives.asymmetric import ec

from proto.access.keys import generate_private_key, generate_serial_number
from proto.world import World


class SeededWorld(World):
    """`models` has the replacement of each `external` function that the test may reach."""

    def __init__(self, seed, clock, models):
        self.clock = clock
        self.rng = random.Random(f"{seed}/world")
        self.secure_rng = random.Random(f"{seed}/secrets")
        own = {generate_private_key: self._derive_key, generate_serial_number: self._draw_number}
        self._models = {function.__wrapped__: model for function, model in (own | models).items()}

    def resolve(self, function):
        """Return the model, and never the real function."""
        assert function in self._models, f"{function.__module__}.{function.__name__} has no model"
        return self._models[function]

    def _draw_number(self):
        return self.secure_rng.getrandbits(158) + 1

    def _derive_key(self):
        return ec.derive_private_key(self._draw_number(), ec.SECP256R1())
