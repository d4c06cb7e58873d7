"""Notices at once when a node can reach the managers again, or that a manager's program has ended.

A node that finds no manager tries again after growing pauses, so as not to load busy managers. But
if no packet reaches any manager, attempts cost the managers nothing. In this case the node tries to
open a plain TCP connection twice a second, and has a session again within a second after the
network works.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from proto.parsing.address import split_port

PROBE_SECONDS = 0.5
"""How many seconds a manager has to accept a connection; also the time between two attempts."""

REFUSALS_SECONDS = 0.02
REFUSALS_MAX = 5
"""How often a host is asked whether it refuses connections, and the time between. While a program
ends, its connections may break a moment before its port is closed."""


async def is_refused(address: str) -> bool:
    """Tell whether a host refuses connections to a port, as no program listens there any more."""
    host, port = split_port(address, "a manager's address")
    for _ in range(REFUSALS_MAX):
        try:
            async with asyncio.timeout(PROBE_SECONDS):
                _, writer = await asyncio.open_connection(host, port)
        except ConnectionRefusedError:
            return True
        except OSError:  # Includes the time-out: the host is away, so nobody can say.
            return False
        writer.close()
        await asyncio.sleep(REFUSALS_SECONDS)
    return False


async def is_cut_off(addresses: Sequence[str]) -> bool:
    """Tell whether there are managers and none answers; to refuse a connection is an answer."""
    return bool(addresses) and not await _is_answered(addresses)


async def is_reachable_again(
    list_addresses: Callable[[], Sequence[str]], *, seconds_max: float
) -> bool:
    """Wait until one of the managers answers; tell whether that was within `seconds_max`."""
    try:
        async with asyncio.timeout(seconds_max):
            while not await _is_answered(list_addresses()):
                pass
    except TimeoutError:
        return False
    return True


async def _is_answered(addresses: Sequence[str]) -> bool:
    """Return whether one of the addresses answers within `PROBE_SECONDS`."""
    probes = [asyncio.create_task(_probe(address)) for address in addresses]
    try:
        async with asyncio.timeout(PROBE_SECONDS):
            async for probe in asyncio.as_completed(probes):
                if probe.result():
                    return True
            # An error of this host, such as a missing route, comes at once.
            await asyncio.sleep(PROBE_SECONDS)
    except TimeoutError:
        pass
    finally:
        for probe in probes:
            probe.cancel()
        await asyncio.wait(probes)
    return False


async def _probe(address: str) -> bool:
    host, port = split_port(address, "a manager's address")
    try:
        _, writer = await asyncio.open_connection(host, port)
    except ConnectionRefusedError:
        return True
    except OSError:
        return False
    writer.close()
    return True
