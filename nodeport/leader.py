"""The client for calls that only the leader answers; it finds the leader among the managers."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from grpc import aio

from nodeport.admission import Admission
from nodeport.channel import ChannelLimits, open_channel
from nodeport.errors import error_of_call
from nodeport.remotes import Remotes
from pki.identity import CredentialsSource
from proto.errors import NotLeaderError, RedirectedError, SwarmError, UnavailableError
from proto.ids import ClusterID
from proto.levels import FEATURE_LEVEL
from proto.sessions.managers import ManagerPeer
from proto.v1 import ca_pb2, ca_pb2_grpc, managers_pb2, managers_pb2_grpc
from raft.core import Member, RaftID

CALL_SECONDS_MAX = 5.0
"""How many seconds one manager may take to answer."""

HOPS_MAX = 8
"""How many managers are asked for one call; then the caller has to wait and try again."""


class LeaderSearch:
    """The order in which managers are asked: first the leader that one named, then by weight."""

    def __init__(self, remotes: Remotes, rng: random.Random, *, doubtful: str = "") -> None:
        """Begin with no manager asked yet; the one at `doubtful` comes last unless it is named."""
        self._doubtful = doubtful
        self._remotes = remotes
        self._rng = rng
        self._tried: set[str] = set()
        self._named = ""
        self._hops = 0

    def next(self) -> ManagerPeer | None:
        """Return the next manager to ask; None if all have been asked."""
        self._hops += 1
        if self._hops > HOPS_MAX:
            return None
        address, self._named = self._named, ""
        peer = self._remotes.find(address) if address else None
        if peer is None:
            peer = self._remotes.choose(self._rng, tried={*self._tried, self._doubtful})
        if peer is None:
            peer = self._remotes.choose(self._rng, tried=self._tried)
        if peer is not None:
            self._tried.add(peer.address)
        return peer

    def failed(self, peer: ManagerPeer, error: SwarmError) -> None:
        """Record that a manager did not help, and which leader it named, if any."""
        if isinstance(error, NotLeaderError):
            self._remotes.observe(peer.address, is_good=True)
            if error.leader_address and error.leader_address not in self._tried:
                self._named = error.leader_address
        elif isinstance(error, RedirectedError):
            # Any follower will do, and this node may be unable to reach the one that it has lost.
            is_avoided = error.address in {*self._tried, self._doubtful}
            self._named = "" if is_avoided else error.address
        elif isinstance(error, UnavailableError):
            self._remotes.observe(peer.address, is_good=False)


class LeaderClient:
    """Calls the leader's services."""

    def __init__(
        self,
        credentials: CredentialsSource,
        remotes: Remotes,
        cluster_id: ClusterID,
        *,
        rng: random.Random,
        limits: ChannelLimits = ChannelLimits(),  # noqa: B008 -- frozen
    ) -> None:
        """Create the client; it connects with the first call."""
        self._credentials = credentials
        self._remotes = remotes
        self._cluster_id = cluster_id
        self._rng = rng
        self._limits = limits

    async def call[Reply](
        self,
        method: Callable[[aio.Channel], Callable[..., Awaitable[Reply]]],
        request: object,
        *,
        timeout: float = CALL_SECONDS_MAX,
    ) -> Reply:
        """Ask one manager after the other until the leader answers.

        If a connection breaks, the call is repeated with the next manager. So the call must be
        idempotent: the leader may have carried out the first attempt.

        Args:
            method: returns the stub's method, e.g. `lambda channel: CAStub(channel).Renew`.
            request: the message to send.
            timeout: how many seconds each manager may take.

        Raises:
            UnavailableError: no leader answered; try again later.
            SwarmError: the error with which the leader answered.
        """
        search = LeaderSearch(self._remotes, self._rng)
        reason = "this node has no manager addresses"
        reasons: dict[str, str] = {}
        named = ""
        while (peer := search.next()) is not None:
            try:
                reply = await self._ask(peer, method, request, timeout)
            except UnavailableError as error:
                search.failed(peer, error)
                reason = reasons[peer.address] = f"{peer.address}: {error.message}"
                if isinstance(error, NotLeaderError):
                    named = error.leader_address or named
                continue
            self._remotes.observe(peer.address, is_good=True)
            return reply
        # If the others have named a leader, the cause is why that one has not answered.
        raise UnavailableError(f"no manager responded as leader ({reasons.get(named, reason)})")

    async def renew(self, csr_pem: bytes) -> tuple[bytes, bytes]:
        """Renew this node's certificate; return it with its chain, and the roots to trust.

        Raises:
            UnavailableError: no leader answered.
            SwarmError: the error with which the leader answered.
        """
        reply = await self.call(
            lambda channel: ca_pb2_grpc.CAStub(channel).Renew, ca_pb2.RenewRequest(csr_pem=csr_pem)
        )
        return reply.certificate_pem, reply.roots_pem

    async def join_group(self, *, address: str, api_address: str) -> Admission:
        """Join the managers' group as a learner; a member gets the same answer again.

        Args:
            address: the address of this manager's node port.
            api_address: the address of its API port.

        Raises:
            UnavailableError: no leader answered.
            SwarmError: the error with which the leader answered.
        """
        reply = await self.call(
            lambda channel: managers_pb2_grpc.ManagersStub(channel).Join,
            managers_pb2.ManagerJoinRequest(
                address=address, api_address=api_address, feature_level=FEATURE_LEVEL
            ),
        )
        members = tuple(
            Member(RaftID(member.member_id), member.is_voter, member.node_id, member.address)
            for member in reply.members
        )
        return Admission(RaftID(reply.member_id), members, reply.unlock_key)

    async def leave_group(self) -> None:
        """Leave the managers' group; raises the same errors as `renew`."""
        await self.call(
            lambda channel: managers_pb2_grpc.ManagersStub(channel).Leave,
            managers_pb2.ManagerLeaveRequest(),
        )

    async def _ask[Reply](
        self,
        peer: ManagerPeer,
        method: Callable[[aio.Channel], Callable[..., Awaitable[Reply]]],
        request: object,
        timeout: float,
    ) -> Reply:
        async with self._channel(peer) as channel:
            try:
                async with asyncio.timeout(timeout):
                    return await method(channel)(request)
            except TimeoutError as error:
                raise UnavailableError("the manager did not respond in time") from error
            except aio.AioRpcError as error:
                raise error_of_call(error) from error

    @asynccontextmanager
    async def _channel(self, peer: ManagerPeer) -> AsyncIterator[aio.Channel]:
        channel = open_channel(peer, self._cluster_id, self._credentials(), self._limits)
        try:
            yield channel
        finally:
            await channel.close(None)
