"""Hashes and verifies passwords with Argon2id, outside the event loop.

One thread computes all hashes of the process, so they take at most one core and the memory of one
hash. It ends when nothing waits. Jobs wait in the order of their penalty, so that the guesses of
an attacker do not delay somebody whose record is clean. After a wrong password the thread rests
unless such a caller waits, so guesses get only a fraction of that core.
"""

from __future__ import annotations

import asyncio
import bisect
import itertools
import threading
import unicodedata
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from cryptography.exceptions import InvalidKey

# Since version 50 it releases the GIL while it computes.
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

from engine.gate.credentials.throttle import CLEAN_PENALTY
from proto.errors import InvalidError, TooManyRequestsError
from proto.system.machine import start_thread
from proto.world import draw_secret

PASSWORD_CHARACTERS_MIN = 8
PASSWORD_CHARACTERS_MAX = 256
REST_SECONDS = 0.2
WAITING_HASHES_MAX = 32
"""Beyond this, checks with a penalty are dropped. Authorized callers have none, and wait."""
# Source: the first of OWASP's recommended settings. glibc always returns a block of this size to
# the kernel, which it does not do below 32 MiB.
_MEMORY_KIB = 46 * 1024
_ITERATIONS = 1
_SALT_BYTES = 16
_HASH_BYTES = 32


class _HashQueue:
    """Runs jobs one at a time in a thread, the one with the lowest penalty first."""

    def __init__(self) -> None:
        self._lock = threading.Condition()
        self._waiting: list[tuple[float, int, Callable[[], Any], Future[Any]]] = []
        self._numbers = itertools.count()
        self._is_running = False

    async def run[T](self, job: Callable[[], T], penalty: float) -> T:
        future: Future[T] = Future()
        with self._lock:
            bisect.insort(self._waiting, (penalty, next(self._numbers), job, future))
            if len(self._waiting) > WAITING_HASHES_MAX and self._waiting[-1][0] > 0:
                self._drop_last()
            self._lock.notify()
            if not self._is_running:
                start_thread("passwords", self._work)
                self._is_running = True
        return await asyncio.wrap_future(future)

    def _drop_last(self) -> None:
        *_, future = self._waiting.pop()
        if future.set_running_or_notify_cancel():
            future.set_exception(
                TooManyRequestsError("too many passwords are being checked: try again in a moment")
            )

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._is_running = False
                    return
                *_, job, future = self._waiting.pop(0)
            if future.set_running_or_notify_cancel():
                try:
                    result = job()
                except Exception as error:  # noqa: BLE001 -- the caller gets it
                    future.set_exception(error)
                    continue
                future.set_result(result)
                if result is False:
                    self._rest()

    def _rest(self) -> None:
        with self._lock:
            self._lock.wait_for(
                lambda: self._waiting and self._waiting[0][0] <= CLEAN_PENALTY, REST_SECONDS
            )


_QUEUE = _HashQueue()


def _encoded(password: str) -> bytes:
    """Return the same bytes however a keyboard composes accents."""
    return unicodedata.normalize("NFKC", password).encode("utf-8", "surrogatepass")


def _hash(password: str) -> str:
    kdf = Argon2id(
        salt=draw_secret(_SALT_BYTES),
        length=_HASH_BYTES,
        iterations=_ITERATIONS,
        lanes=1,
        memory_cost=_MEMORY_KIB,
    )
    return kdf.derive_phc_encoded(_encoded(password))


def _verify(password: str, password_hash: str) -> bool:
    if not password_hash:
        _hash(password)
        return False
    try:
        Argon2id.verify_phc_encoded(_encoded(password), password_hash)
    except InvalidKey:
        return False
    return True


def check_password(password: str) -> None:
    """Reject a new password that is too short or too long.

    Raises:
        InvalidError: it is.
    """
    if not PASSWORD_CHARACTERS_MIN <= len(password) <= PASSWORD_CHARACTERS_MAX:
        raise InvalidError(
            f"a password must have between {PASSWORD_CHARACTERS_MIN} and "
            f"{PASSWORD_CHARACTERS_MAX} characters"
        )


async def hash_password(password: str) -> str:
    """Return the salted hash of a new password, in the PHC string format.

    Raises:
        InvalidError: the password is too short or too long.
    """
    check_password(password)
    return await _QUEUE.run(lambda: _hash(password), 0)


async def verify_password(password: str, password_hash: str, *, penalty: float = 0) -> bool:
    """Tell whether a password has this hash.

    Args:
        password: what the caller has sent.
        password_hash: "" if there is no such user or password. The check takes as long then.
        penalty: checks with a lower one go first, and those with the highest are dropped.

    Raises:
        TooManyRequestsError: too many hashes are waiting.
    """
    if len(password) > PASSWORD_CHARACTERS_MAX:
        return False
    return await _QUEUE.run(lambda: _verify(password, password_hash), penalty)
