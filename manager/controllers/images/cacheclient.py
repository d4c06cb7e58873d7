"""Asks the leader for an image of the pull-through cache, from any node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from manager.controllers.images.peers import Peers
from proto.errors import InvalidError, SwarmError, UnavailableError
from proto.images.imagecache import CacheAnswer, CacheRequest
from proto.images.references import is_digest
from proto.objects import ClusterImage
from proto.world import draw_name
from worker.images.blobs.transfer import Peer, read_all, request

LEADER_SECONDS_MAX = 5.0
"""How long a node looks for the leader before it pulls from the registry itself."""

_RETRY_SECONDS = 0.2

AskHere = Callable[[CacheRequest], Awaitable[CacheAnswer]]


class CacheClient:
    """Finds the leader among the managers, and waits for its answer."""

    def __init__(self, peers: Peers, here: Callable[[], AskHere | None]) -> None:
        """Ask `peers`, unless `here` returns a function because this node leads."""
        self._peers = peers
        self._here = here
        self._leader = ""

    async def ask(self, wanted: CacheRequest) -> tuple[str, ClusterImage]:
        """Return the digest of a reference, and the row of the store with its blobs.

        Raises:
            UnavailableError: the cache does not have the image for this caller.
        """
        now = asyncio.get_running_loop().time
        wanted = msgspec.structs.replace(wanted, id=draw_name(16))
        deadline = now() + LEADER_SECONDS_MAX
        while True:
            try:
                answer = await self._once(wanted)
            except SwarmError:
                if now() >= deadline:
                    raise
                await asyncio.sleep(_RETRY_SECONDS)
                continue
            if answer.error:
                raise UnavailableError(answer.error)
            if answer.files is not None:
                return answer.digest, answer.files
            deadline = now() + LEADER_SECONDS_MAX

    async def _once(self, wanted: CacheRequest) -> CacheAnswer:
        if (ask_here := self._here()) is not None:
            return await ask_here(wanted)
        reasons = []
        for peer in sorted(self._peers.managers(), key=lambda peer: peer.name != self._leader):
            try:
                answer = await _send(peer, wanted)
            except SwarmError as error:
                reasons.append(f"{peer.name}: {error.message}")
            else:
                self._leader = peer.name
                return answer
        raise UnavailableError(f"no leader has responded ({'; '.join(sorted(reasons))})")


async def _send(peer: Peer, wanted: CacheRequest) -> CacheAnswer:
    body = await request(peer, "POST", "/cache", read_all, msgspec.msgpack.encode(wanted))
    try:
        answer = msgspec.msgpack.decode(body, type=CacheAnswer)
    except msgspec.MsgspecError as error:
        raise InvalidError(f"its answer cannot be read: {error}") from error
    if answer.files is not None and not is_digest(answer.digest):
        raise InvalidError("its answer has no digest")
    return answer
