"""Password hashes, and the queue in which they wait."""

import asyncio
import threading

import pytest

from engine.gate.credentials import passwords
from engine.gate.credentials.passwords import hash_password, verify_password
from proto.errors import InvalidError, TooManyRequestsError


async def test_hash_is_salted_argon2id_and_verifies_only_its_password():
    """An accent matches whether it is composed or not."""
    first, second = (
        await hash_password("caf\u00e9 au lait"),
        await hash_password("caf\u00e9 au lait"),
    )
    assert first.startswith("$argon2id$v=19$m=47104,t=1,p=1$")
    assert first != second
    assert await verify_password("cafe\u0301 au lait", first)
    assert not await verify_password("cafe au lait", first)


async def test_account_without_a_password_accepts_none():
    """Not the empty one either."""
    assert not await verify_password("", "")


@pytest.mark.parametrize("password", ["", "1234567", "x" * 257])
async def test_length_is_checked(password):
    """The error does not quote the password."""
    with pytest.raises(InvalidError, match=r"^a password must have between 8 and 256 characters$"):
        await hash_password(password)


async def test_clean_caller_goes_first_in_a_full_queue():
    """The job with the highest penalty is dropped for it."""
    queue, order = passwords._HashQueue(), []
    started, release = threading.Event(), threading.Event()
    blocker = asyncio.create_task(queue.run(lambda: (started.set(), release.wait(30)), 0))
    assert await asyncio.to_thread(started.wait, 30)
    guesses = [queue.run(lambda: order.append("guess"), 5) for _ in range(32)]
    waiting = asyncio.gather(
        *guesses, queue.run(lambda: order.append("user"), 0), return_exceptions=True
    )
    await asyncio.sleep(0)
    release.set()
    results = await waiting
    await blocker
    assert order == ["user"] + ["guess"] * 31
    assert isinstance(results[31], TooManyRequestsError)


async def test_only_a_clean_caller_ends_the_rest_after_a_wrong_password(monkeypatch):
    """The next guess has to wait, although it came first."""
    monkeypatch.setattr(passwords, "REST_SECONDS", 3600)
    queue, order = passwords._HashQueue(), []
    await queue.run(lambda: False, 5)
    guess = asyncio.create_task(queue.run(lambda: order.append("guess"), 5))
    await asyncio.sleep(0.01)
    await asyncio.wait_for(queue.run(lambda: order.append("user"), 1), 30)
    await guess
    assert order == ["user", "guess"]
