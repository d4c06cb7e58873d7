"""Containers that send nonsense, too much, or without end."""

from __future__ import annotations

import asyncio
import random
import socket
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import dnslib
import pytest

from proto.networking.networks import NetworkUpdate

from .conftest import MESSAGES, converse, copy, service
from .test_continuity import processes

pytestmark = pytest.mark.netns

GROWTH_KIB_MAX = 4096
OnHost = Callable[[Any], None]
ask = asyncio.to_thread
WEB = copy(service("web", "10.0.1.2"), service("other", "10.0.1.3"))


def malformed() -> Iterator[bytes]:
    """Write messages of all lengths: noise, and queries with some bytes changed or missing."""
    rng = random.Random(11)
    query = bytes(dnslib.DNSRecord.question("web").pack())
    while True:
        yield rng.randbytes(rng.choice((0, 1, 11, 12, 17, 40, 512, 1500, 9000, 60000)))
        for _ in range(20):
            changed = bytearray(query)
            for _ in range(rng.randrange(4)):
                changed[rng.randrange(len(changed))] = rng.randrange(256)
            yield bytes(changed[: rng.randrange(len(changed) + 1)])


def foreign() -> Iterator[bytes]:
    """Ask for names that only others could know, each for another one."""
    number = 0
    while True:
        number += 1
        yield bytes(dnslib.DNSRecord.question(f"n{number}.example").pack())


def memory_kib(pid: int) -> int:
    """Read the private memory of a process."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return sum(int(line.split()[1]) for line in lines if line.startswith("Private_"))


@pytest.mark.repeated
@pytest.mark.parametrize("messages", [malformed, foreign])
def test_a_flood_changes_nothing_for_others(
    on_host: OnHost, messages: Callable[[], Iterator[bytes]]
) -> None:
    """Another container is answered all the time, by the same process, which does not grow."""

    async def scenario(lab: Any) -> None:
        resolver, bad, good = lab.resolver(lambda: WEB), lab.container(), lab.container()
        await resolver.start(frozenset())
        await resolver.attach(bad.asker(servers=("127.0.0.9",)))
        await resolver.attach(good.asker())
        (pid,) = processes(lab)
        before = memory_kib(pid)

        def flood() -> None:
            with bad.open() as opened:
                opened.setblocking(False)
                for _, message in zip(range(MESSAGES), messages(), strict=False):
                    try:
                        opened.send(message)
                    except OSError:
                        continue

        flooding = asyncio.create_task(ask(flood))
        answers = set()
        while not flooding.done():
            answers.add(tuple(await ask(good.ask, "web")))
        await flooding

        assert answers == {("10.0.1.2",)}
        # Right after the flood its queue is full, and the kernel drops what it asks.
        await asyncio.sleep(1.0)
        assert await ask(bad.ask, "web") == ["10.0.1.2"]
        assert processes(lab) == [pid]
        assert memory_kib(pid) - before < GROWTH_KIB_MAX

    on_host(scenario)


def test_connections_are_limited(on_host: OnHost) -> None:
    """Whoever opens connections without end loses the oldest; new ones are answered."""

    async def scenario(lab: Any) -> None:
        resolver, container = lab.resolver(lambda: WEB), lab.container()
        await resolver.start(frozenset())
        await resolver.attach(container.asker())

        def fill() -> None:
            opened = [container.open(socket.SOCK_STREAM) for _ in range(100)]
            try:
                opened[0].settimeout(30)
                assert opened[0].recv(1) == b""
                answer = converse(opened[-1], dnslib.DNSRecord.question("web"))
                assert str(answer.rr[0].rdata) == "10.0.1.2"
            finally:
                for one in opened:
                    one.close()

        await ask(fill)

    on_host(scenario)


def test_a_network_that_goes_while_it_is_asked(on_host: OnHost) -> None:
    """Its names are answered, or are a failure after which clients ask again; never denied."""

    async def scenario(lab: Any) -> None:
        resolver, container = lab.resolver(lambda: WEB), lab.container()
        await resolver.start(frozenset())
        await resolver.attach(container.asker(is_internal=True))
        ended = time.monotonic() + 1.0
        answers = set()

        async def change() -> None:
            while time.monotonic() < ended:
                gone = NetworkUpdate(version=2, removed_networks=(WEB.networks[0].id,))
                await resolver.update(gone)
                await resolver.update(WEB)

        changing = asyncio.create_task(change())
        while not changing.done():
            found = await ask(container.ask, "other")
            answers.add(found if isinstance(found, str) else tuple(found))
        await changing

        assert ("10.0.1.3",) in answers
        assert answers <= {("10.0.1.3",), "SERVFAIL"}

    on_host(scenario)
