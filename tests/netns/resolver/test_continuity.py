"""Names go on when a part of the node ends, is replaced, or is damaged by somebody else."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from overlay.kernel import netns
from resolver import client

from .conftest import copy, service

pytestmark = pytest.mark.netns

OnHost = Callable[[Any], None]
ask = asyncio.to_thread
WEB = copy(service("web", "10.0.1.2"))
OTHER = copy(service("web", "10.0.1.9"))


async def eventually(is_so: Callable[[], Any], within: float = 30.0) -> None:
    """Wait until something holds."""
    async with asyncio.timeout(within):
        while not is_so():  # noqa: ASYNC110 -- what is waited for happens in another process
            await asyncio.sleep(0.02)


def processes(lab: Any) -> list[int]:
    """List the resolver's processes of a scenario."""
    found = []
    for folder in Path("/proc").iterdir():
        # Its errors go to a file in the scenario's folder; those that ended have no files.
        with contextlib.suppress(OSError):
            if (folder / "fd/2").readlink().is_relative_to(lab.run):
                found.append(int(folder.name))
    return found


def test_names_go_on_without_a_daemon(on_host: OnHost) -> None:
    """The process outlives the daemon, answers what it knew, and the next daemon finds it."""

    async def scenario(lab: Any) -> None:
        resolver, container, other = lab.resolver(lambda: WEB), lab.container(), lab.container()
        await resolver.start(frozenset())
        await resolver.attach(container.asker())
        await resolver.attach(other.asker())
        (before,) = processes(lab)
        await resolver.close()

        assert await ask(container.ask, "web") == ["10.0.1.2"]

        # The daemon that comes next knows nothing yet, and the other container has ended.
        following = lab.resolver(lambda: None)
        await following.start(frozenset({container.id}))
        await following.attach(container.asker())

        assert await ask(container.ask, "web") == ["10.0.1.2"]
        await following.update(OTHER)
        assert await ask(container.ask, "web") == ["10.0.1.9"]
        assert processes(lab) == [before]
        with other.open() as opened:
            opened.settimeout(0.3)
            opened.send(b"\0\1\1\0\0\1\0\0\0\0\0\0\3web\0\0\1\0\1")
            with pytest.raises(TimeoutError):
                opened.recv(100)

    on_host(scenario)


def test_a_killed_process_is_replaced(on_host: OnHost) -> None:
    """A question meanwhile is answered late, within a client's own repetition, and not refused."""

    async def scenario(lab: Any) -> None:
        resolver, container = lab.resolver(lambda: WEB), lab.container()
        await resolver.start(frozenset())
        await resolver.attach(container.asker())
        lab.resolv_conf("nameserver 127.0.0.11\noptions ndots:0 attempts:5\n")
        (pid,) = processes(lab)
        os.kill(pid, signal.SIGKILL)
        found = await ask(container.run, "getent", "ahostsv4", "web")

        assert found.stdout.split()[:1] == ["10.0.1.2"]
        assert len(processes(lab)) == 1

    on_host(scenario)


def test_another_version_takes_over_once_it_knows_the_names(
    on_host: OnHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After an upgrade the old process answers until the new one has a copy, without a gap."""

    async def scenario(lab: Any) -> None:
        resolver, container = lab.resolver(lambda: WEB), lab.container()
        await resolver.start(frozenset())
        await resolver.attach(container.asker())
        (before,) = processes(lab)
        await resolver.close()

        monkeypatch.setattr(client, "version", lambda: "another")
        known: list[Any] = [None]
        following = lab.resolver(lambda: known[0])
        await following.start(frozenset({container.id}))
        await following.attach(container.asker())
        assert await ask(container.ask, "web") == ["10.0.1.2"]
        assert processes(lab) == [before]

        is_over = asyncio.Event()

        async def keep_asking() -> set[tuple[str, ...]]:
            found = set()
            while not is_over.is_set():
                found.add(tuple(await ask(container.ask, "web")))
            return found

        asking = asyncio.create_task(keep_asking())
        known[0] = OTHER
        await following.update(OTHER)
        await eventually(lambda: before not in processes(lab))
        assert await ask(container.ask, "web") == ["10.0.1.9"]
        is_over.set()

        assert await asking <= {("10.0.1.2",), ("10.0.1.9",)}
        assert len(processes(lab)) == 1

    on_host(scenario)


def test_deleted_rules_are_made_again(on_host: OnHost) -> None:
    """Somebody who empties the container's nftables does not take its names for good."""

    async def scenario(lab: Any) -> None:
        resolver, container = lab.resolver(lambda: WEB), lab.container()
        await resolver.start(frozenset())
        await resolver.attach(container.asker())
        await ask(container.run, "nft", "flush", "ruleset")
        await eventually(lambda: "notrack" in container.run("nft", "list", "ruleset").stdout)

        assert await ask(container.ask, "web") == ["10.0.1.2"]

    on_host(scenario)


def test_questions_before_the_first_copy_wait_for_it(on_host: OnHost) -> None:
    """A container that is faster than the managers gets its answer late, and no error."""

    async def scenario(lab: Any) -> None:
        resolver, container = lab.resolver(lambda: None), lab.container()
        await resolver.start(frozenset())
        await resolver.attach(container.asker())
        asking = asyncio.create_task(ask(container.ask, "web"))
        await asyncio.sleep(0.3)
        assert not asking.done()
        await resolver.update(WEB)

        assert await asking == ["10.0.1.2"]

    on_host(scenario)


def test_without_a_copy_nothing_is_denied(on_host: OnHost) -> None:
    """After a while without news the answer is a failure, after which clients ask again."""

    async def scenario(lab: Any) -> None:
        resolver, container = lab.resolver(lambda: None), lab.container()
        await resolver.start(frozenset())
        await resolver.attach(container.asker())

        assert await ask(container.ask, "web") == "SERVFAIL"

    on_host(scenario)


def test_a_detached_container_is_let_go(on_host: OnHost) -> None:
    """Without containers there is no process at first, and later none that holds a namespace."""

    async def scenario(lab: Any) -> None:
        resolver, container = lab.resolver(lambda: WEB), lab.container()
        await resolver.start(frozenset())
        assert processes(lab) == []
        await resolver.attach(container.asker())
        await resolver.detach(container.id)
        assert len(processes(lab)) == 1

        # A link goes with the namespace that its other end is in.
        for command in ("link add a0 type veth peer b0", f"link set b0 netns {container.path}"):
            await ask(subprocess.run, ["ip", *command.split()], check=True)
        netns.unpin(container.path)
        await eventually(lambda: "a0" not in dict(socket.if_nameindex()).values())

    on_host(scenario)
