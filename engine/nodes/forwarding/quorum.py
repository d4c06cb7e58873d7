"""Limits what a manager without a quorum serves on the API port.

Such a manager cannot know whether a caller's certificate was revoked. So it only serves the routes
whose consistency allows it. Every other request waits until a majority has confirmed that the
manager's state is current, and requests that last are ended when that is not so any more. The
daemon's own socket has no such limit, since it is the way to recover a cluster.
"""

from __future__ import annotations

import asyncio

from aiohttp import web

from engine.consistency.attempts import LOST_SECONDS_MAX, no_leader
from engine.gate.call import CALL
from engine.gate.route import NODE_PARAMETER
from engine.interfaces.backend import CoreBackend
from engine.interfaces.peers import Peers
from engine.nodes.forwarding.forward import PAUSE_SECONDS_MAX
from proto.errors import LockedError, UnavailableError

RECHECK_SECONDS = 1.0
"""How often the quorum is confirmed while requests are open."""

STREAM_SECONDS_MAX = 3.0
"""How long open requests go on after the manager knows that it has lost the majority."""

_RETRY_SECONDS = 0.02


def may_be_stale(request: web.Request) -> bool:
    """Tell whether a request is served without a quorum."""
    route = request[CALL].route
    if route is None or (route.reaches_nodes and NODE_PARAMETER in request.query):
        return False  # Another node would trust this manager's word about the caller.
    return not route.consistency.needs_quorum


async def confirm_quorum(
    backend: CoreBackend, peers: Peers, *, lost_seconds: float = LOST_SECONDS_MAX
) -> None:
    """Wait until this manager's state has everything that was committed before this call.

    It waits for an election as long as a write does, but only for `lost_seconds` once the manager
    knows that it cannot reach a majority.

    Raises:
        UnavailableError: there is no quorum.
    """
    loop = asyncio.get_running_loop()
    began = hopeful_at = loop.time()
    barrier = asyncio.create_task(_pass_barrier(backend))
    try:
        while not (await asyncio.wait([barrier], timeout=5 * _RETRY_SECONDS))[0]:
            now = loop.time()
            if not peers.is_majority_lost:
                hopeful_at = now
            if now - hopeful_at >= lost_seconds or now - began >= PAUSE_SECONDS_MAX:
                raise UnavailableError(
                    f"{no_leader(peers.quorum())}. Until then this manager cannot check for "
                    "revoked certificates, and only serves list and inspect requests to remote "
                    "clients: use another manager, or the local socket on this one"
                )
        barrier.result()
    finally:
        barrier.cancel()


async def _pass_barrier(backend: CoreBackend) -> None:
    while True:
        try:
            await backend.read_barrier()
        except LockedError:
            raise
        except UnavailableError:
            await asyncio.sleep(_RETRY_SECONDS)
        else:
            return
