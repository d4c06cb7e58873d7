"""Opens gRPC channels from a node to a manager.

A channel is opened for one session or call and closed with it. So gRPC's own pauses between
attempts do not matter, and the next channel uses a renewed certificate. If the manager's node ID is
known, the TLS handshake demands exactly that node, otherwise any manager of this cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable

import msgspec
from grpc import aio

from nodeport.endpoints import secure_channel
from pki.identity import MANAGER_ROLE, Credentials, CredentialsSource, full_name
from proto.ids import ClusterID
from proto.sessions.managers import ManagerPeer
from raft.limits import MIB, Limits


class ChannelLimits(msgspec.Struct, frozen=True):
    """The limits of a node's channel to a manager.

    Attributes:
        silence_seconds: when nothing has arrived for this long, the node sends a ping.
        answer_seconds: the channel is broken if a ping is not answered, or sent data is not
            acknowledged, within this time.
        message_bytes_max: the largest message that is accepted. All assignments of a node have to
            fit into one.
        pause_seconds: how much longer a ping may take that the manager's kernel has acknowledged.
    """

    silence_seconds: float = 1.0
    answer_seconds: float = 1.5
    message_bytes_max: int = 64 * MIB
    pause_seconds: float = 0.0


def open_channel(
    peer: ManagerPeer,
    cluster_id: ClusterID,
    credentials: Credentials,
    limits: ChannelLimits = ChannelLimits(),  # noqa: B008 -- frozen
) -> aio.Channel:
    """Open a channel to a manager; it connects with the first call."""
    name = full_name(peer.node_id, MANAGER_ROLE, cluster_id) if peer.node_id else MANAGER_ROLE
    return secure_channel(
        peer.address,
        name,
        credentials,
        Limits(
            keepalive_seconds=limits.silence_seconds,
            keepalive_answer_seconds=limits.answer_seconds,
            message_bytes_max=limits.message_bytes_max,
            pause_seconds=limits.pause_seconds,
        ),
    )


Opener = Callable[[ManagerPeer], contextlib.AbstractAsyncContextManager[aio.Channel]]


class _Shared:
    """One channel with its users; the first of them opens it."""

    def __init__(self) -> None:
        self.users = 0
        self.channel: aio.Channel | None = None
        self.opening = asyncio.Lock()
        self.closing = contextlib.AsyncExitStack()


class SharedChannels:
    """Channels to managers that several streams use at the same time."""

    def __init__(
        self,
        cluster_id: ClusterID,
        credentials: CredentialsSource,
        limits: ChannelLimits,
        opener: Opener | None = None,
    ) -> None:
        """Begin without channels; `opener` opens them, or else they are direct ones."""
        self._opener: Opener = opener or (
            lambda peer: open_channel(peer, cluster_id, credentials(), limits)
        )
        self._credentials = credentials
        self._channels: dict[tuple[ManagerPeer, Credentials], _Shared] = {}

    def __len__(self) -> int:
        return len(self._channels)

    @contextlib.asynccontextmanager
    async def to(self, peer: ManagerPeer) -> AsyncGenerator[aio.Channel]:
        """Return the channel to a manager; the last stream that uses it closes it."""
        # A channel reconnects with the credentials that it was opened with, and a long stream can
        # keep it open until they have expired or the CA has changed.
        key = peer, self._credentials()
        shared = self._channels.setdefault(key, _Shared())
        shared.users += 1
        try:
            async with shared.opening:
                if shared.channel is None:
                    shared.channel = await shared.closing.enter_async_context(self._opener(peer))
            yield shared.channel
        finally:
            shared.users -= 1
            if not shared.users:
                del self._channels[key]
                await shared.closing.aclose()
