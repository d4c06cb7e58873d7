"""Limits what a manager without a quorum serves on the API port.

Such a manager cannot know whether a caller's certificate was revoked. So it only serves the lists
and inspections of `STALE_ROUTES`. Every other request waits until a majority has confirmed that the
manager's state is current, and requests that last are ended when that is not so any more. The
daemon's own socket has no such limit, since it is the way to recover a cluster.
"""

from __future__ import annotations

import asyncio

from aiohttp import web

from engine.attempts import LOST_SECONDS_MAX, no_leader
from engine.backend import Backend
from engine.forward import PAUSE_SECONDS_MAX
from engine.middleware import unversioned
from engine.peers import Peers
from proto.errors import LockedError, UnavailableError

STALE_ROUTES = frozenset(
    {
        "/_ping",
        "/clients/v1",
        "/configs",
        "/configs/{id}",
        "/containers/json",
        "/containers/{name}/json",
        "/images/json",
        "/images/{name}/history",
        "/images/{name}/json",
        "/info",
        "/metrics",
        "/networks",
        "/networks/{name}",
        "/nodes",
        "/nodes/{id}",
        "/secrets",
        "/secrets/{id}",
        "/services",
        "/services/{id}",
        "/services/{id}/history",
        "/system/df",
        "/tasks",
        "/tasks/{id}",
        "/version",
        "/volumes",
        "/volumes/{name}",
    }
)
"""What GET and HEAD may read without a quorum. A route that is not named here needs one."""

RELAYED_STALE_ROUTE = "/containers/{name}/json"
"""A relay hands the whole connection to another node, so without a quorum this is not relayed."""

RECHECK_SECONDS = 1.0
"""How often the quorum is confirmed while requests are open."""

STREAM_SECONDS_MAX = 3.0
"""How long open requests go on after the manager knows that it has lost the majority."""

_RETRY_SECONDS = 0.02
_VERSION = "/v{version}"


def route_of(request: web.Request) -> str:
    """Return the pattern of a request's route without the API version; "" if it has none."""
    resource = request.match_info.route.resource
    return "" if resource is None else unversioned(resource.canonical.removeprefix(_VERSION))


def may_be_stale(request: web.Request) -> bool:
    """Tell whether a request is served without a quorum."""
    return request.method in {"GET", "HEAD"} and route_of(request) in STALE_ROUTES


async def confirm_quorum(
    backend: Backend, peers: Peers, *, lost_seconds: float = LOST_SECONDS_MAX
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


async def _pass_barrier(backend: Backend) -> None:
    while True:
        try:
            await backend.read_barrier()
        except LockedError:
            raise
        except UnavailableError:
            await asyncio.sleep(_RETRY_SECONDS)
        else:
            return
