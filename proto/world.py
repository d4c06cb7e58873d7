"""The one way from the control plane to time, randomness, connections, threads and programs.

A node runs on the event loop and in the `World` that its creator gives it. The loop provides
timers, streams and `to_thread`, and the world everything else. Tasks and callbacks inherit their
world, so that several nodes with different ones can share a process. The daemon never enters one,
and so always has the machine's. `tests/tidy/test_world.py` finds code that bypasses both.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import random
from collections.abc import Callable, Iterator
from typing import NewType

from proto.clock import Clock, SystemClock

SecureRandom = NewType("SecureRandom", random.Random)
"""The source of keys, tokens and nonces. mypy rejects an ordinary `rng` in its place."""


class World:
    """The machine's world. A simulation overrides all of it.

    Attributes:
        rng: for IDs, jitter and choices.
        secure_rng: for what nobody may guess.
    """

    clock: Clock = SystemClock()
    rng: random.Random = random.SystemRandom()
    secure_rng = SecureRandom(random.SystemRandom())

    def resolve[**P, R](self, function: Callable[P, R]) -> Callable[P, R]:
        """Return what does the work of an `external` function in this world."""
        return function


_MACHINE = World()
_current = contextvars.ContextVar("world", default=_MACHINE)


def get_world() -> World:
    """Return the world of the running task. Do not keep its parts in a module's variables."""
    return _current.get()


@contextlib.contextmanager
def enter_world(world: World) -> Iterator[None]:
    """Give a world to the block, and to all tasks that it starts."""
    token = _current.set(world)
    try:
        yield
    finally:
        _current.reset(token)


def create_context() -> contextvars.Context:
    """Return a context with only the present world, for work that outlives its caller."""
    context = contextvars.Context()
    context.run(_current.set, get_world())
    return context


def external[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Mark a function that reaches the machine, so that a world can put a model in its place."""

    @functools.wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> R:
        return get_world().resolve(function)(*args, **kwargs)

    return call


def draw_secret(size_bytes: int) -> bytes:
    """Return bytes for a key, a token or a nonce."""
    return get_world().secure_rng.randbytes(size_bytes)


def draw_name(size_bytes: int) -> str:
    """Return hexadecimal digits that make a name unique, and need not be secret."""
    return get_world().rng.randbytes(size_bytes).hex()
