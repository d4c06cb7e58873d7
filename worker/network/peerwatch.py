"""Stops sending to peers that this node cannot reach, by the leader's word or by its own pings."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Sequence

import structlog

from overlay.connectivity.reachability import ROUND_SECONDS, SURVEY_SECONDS, Reachability
from overlay.connectivity.unreachable_tasks import PeerMask
from proto.clock import Clock
from proto.errors import reason_of
from proto.ids import NodeID
from proto.networking.networks import NetworkUpdate, OverlayPeer

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

Ping = Callable[[Sequence[OverlayPeer], float], Awaitable[Collection[NodeID]]]
"""Waits for some seconds, and returns the peers that have answered; may raise `OSError`."""

_RETRY_SECONDS = 5.0


class PeerWatch:
    """Stands between the managers' updates of networks and whatever applies them."""

    def __init__(
        self, node_id: NodeID, follow: Callable[[NetworkUpdate], None], ping: Ping, clock: Clock
    ) -> None:
        """Pass updates on to `follow`."""
        self._follow = follow
        self._ping = ping
        self._clock = clock
        self._mask = PeerMask(node_id)
        self._reachability = Reachability(node_id)
        self._unreachable: frozenset[NodeID] = frozenset()
        self._empty = NetworkUpdate(version=0)
        self._has_leader = False
        self._changed = asyncio.Event()

    def follow(self, update: NetworkUpdate) -> None:
        """Pass on an update of the managers."""
        self._empty = NetworkUpdate(version=update.version, data_path_port=update.data_path_port)
        # A peer that the leader had taken out gets no traffic just because it is held now.
        before = (self._mask.peers.get(peer.node_id) for peer in update.peers if peer.is_held)
        silent = {peer.node_id for peer in before if peer is not None and peer.is_down}
        self._reachability.presume_unreachable(silent)
        self._unreachable |= silent
        self._follow(self._mask.rewrite(update, self._unreachable))
        if update.peers or update.is_complete:
            self._changed.set()

    def set_leader(self, *, is_reached: bool) -> None:
        """Record whether the node hears from the leader."""
        self._has_leader = is_reached
        self._changed.set()

    async def run(self) -> None:
        """Ping peers when that is needed, until cancelled."""
        while True:
            self._changed.clear()
            await self._run_round()
            if not self._reachability.is_in_doubt:
                is_alone = len(self._mask.peers) <= 1
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(None if is_alone else SURVEY_SECONDS):
                        await self._changed.wait()

    async def _run_round(self) -> None:
        now = self._clock.monotonic()
        peers = self._reachability.choose_peers(self._mask.peers, now, has_leader=self._has_leader)
        try:
            answered = await self._ping(peers, ROUND_SECONDS) if peers else ()
        except OSError as error:
            log.warning("peers_not_pinged", error=reason_of(error))
            await asyncio.sleep(_RETRY_SECONDS)
            return
        unreachable = self._reachability.record_round(answered, now)
        if unreachable != self._unreachable:
            log.warning("unreachable_peers_changed", nodes=sorted(unreachable))
            self._unreachable = unreachable
            self._follow(self._mask.rewrite(self._empty, unreachable))
