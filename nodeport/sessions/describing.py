"""Sends the managers this node's description whenever it has changed."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from proto.objects import NodeDescription

DESCRIBE_SECONDS = 5.0
"""How often the description is compared with the last one that was sent. Source: swarmkit
agent/agent.go does this every 20 s, but here the description also has the node's present
troubles."""

DESCRIBE_ITSELF_SECONDS = 300.0
"""The same on the leader's own node. It is longer, so that an idle machine wakes up less often; the
node's troubles can be seen at once in its own `info`."""


async def keep_described(
    told: NodeDescription,
    describe: Callable[[], NodeDescription],
    send: Callable[[NodeDescription], Awaitable[None]],
    *,
    is_own: bool = False,
    pause: Callable[[NodeDescription], Awaitable[None]] | None = None,
) -> None:
    """Send each changed description until cancelled, or until `send` raises an error.

    `pause` replaces the wait between two comparisons; it gets the last description that was sent.
    """
    while True:
        if pause is None:
            await asyncio.sleep(DESCRIBE_ITSELF_SECONDS if is_own else DESCRIBE_SECONDS)
        else:
            await pause(told)
        newer = describe()
        if newer != told:
            await send(newer)
            told = newer
