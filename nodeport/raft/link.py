"""The connections to one peer: a stream for each lane, which is opened again whenever it breaks.

Each stream has a connection of its own. It connects, waits until the peer accepts it (by initial
metadata), and then writes the messages in its outbox, in frames. While one frame is being written,
messages for the next one gather. So the frames grow with the load, and a single message is sent at
once. After a stream has ended, the next attempt waits, longer each time, or until the peer sends
something.

This module does not look into messages. Those that do not fit or cannot be sent are dropped, and
the loss is reported.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Sequence

import msgspec
import structlog
from grpc import aio

from nodeport.access.log_throttle import Throttle
from nodeport.endpoints import secure_channel
from nodeport.port import report_bug
from nodeport.raft.outbox import Outbox
from nodeport.reachability import is_refused
from pki.identity import MANAGER_ROLE, CredentialsSource, full_name
from proto.clock import Clock
from proto.errors import SwarmError
from proto.ids import ClusterID, NodeID
from proto.v1 import raft_pb2, raft_pb2_grpc
from raft.limits import Lane, Limits, retry_seconds

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

Call = aio.StreamUnaryCall[raft_pb2.Frame, raft_pb2.Outcome]
AnyCall = Call | aio.StreamUnaryCall[raft_pb2.SnapshotChunk, raft_pb2.Outcome]

TO_KEY = "swarm-to"
LANE_KEY = "swarm-lane"
FROM_KEY = "swarm-from"
ACCEPTED_BY_KEY = "swarm-accepted-by"
SENDER_KEY = "swarm-sender"
"""Has `NODE=ADDRESS` for each member that is connected to the peer which accepts a stream."""

_WRITE_FAILED = "Internal error from Core"


class Target(msgspec.Struct, frozen=True):
    """The peer of a link.

    `own_address` is the address of this node, for the peer to connect to; "" if it is not sent.
    """

    node_id: NodeID
    address: str
    cluster_id: ClusterID
    own_address: str = ""

    @property
    def server_name(self) -> str:
        """The DNS name that the peer's certificate must have."""
        return full_name(self.node_id, MANAGER_ROLE, self.cluster_id)

    def metadata(self, lane: Lane | None = None) -> tuple[tuple[str, str], ...]:
        """Return the metadata of a new stream: the node for which it is meant, and its lane."""
        if lane is None:
            return ((TO_KEY, self.node_id),)
        named = ((TO_KEY, self.node_id), (LANE_KEY, lane.value))
        return (*named, (FROM_KEY, self.own_address)) if self.own_address else named


class SharedParts(msgspec.Struct, frozen=True):
    """The settings and clocks that all parts of the transport share.

    `suggest` gets the node ID and the address of each member that a peer is connected with.
    """

    credentials: CredentialsSource
    limits: Limits
    clock: Clock
    rng: random.Random
    throttle: Throttle
    suggest: Callable[[NodeID, str], None]


class LinkStats(msgspec.Struct):
    """Counters of one lane to one peer since the link was created."""

    frames: int = 0
    messages: int = 0
    bytes: int = 0
    dropped: int = 0
    connects: int = 0


class Stream:
    """The stream of one lane to one peer."""

    def __init__(
        self,
        lane: Lane,
        target: Target,
        shared: SharedParts,
        on_change: Callable[[Stream, bool], None],
    ) -> None:
        """Begin to connect.

        `on_change` is called with True when the peer accepts the stream, and with False when the
        stream ends or an attempt to connect fails.
        """
        self.lane = lane
        self.stats = LinkStats()
        self.is_up = False
        self._target = target
        self._shared = shared
        self._on_change = on_change
        self._outbox = Outbox(lane, shared.limits)
        self._is_away = False
        self._filled = asyncio.Event()
        self._hurry = asyncio.Event()
        self._wants_redial = False
        self._task = asyncio.create_task(self._run(), name=f"raft-{lane.value}-{target.node_id}")
        self._task.add_done_callback(report_bug)

    @property
    def queued_bytes(self) -> int:
        """The size of all messages that wait to be sent, in bytes."""
        return self._outbox.size

    def put(self, messages: Sequence[bytes]) -> bool:
        """Queue messages; return False if any of them, or of the older ones, were dropped."""
        dropped = self._outbox.put(messages)
        if self._is_away:
            dropped += self._outbox.clip()
        self._filled.set()
        self.stats.dropped += dropped
        return not dropped

    def hurry(self) -> None:
        """Connect at once if the stream is waiting for its next attempt: the peer is alive."""
        self._hurry.set()

    def redial(self) -> None:
        """Open the stream again with the present credentials; queued messages are kept."""
        self._wants_redial = True
        self._filled.set()
        self._hurry.set()

    async def close(self) -> None:
        """End the stream; queued messages are dropped."""
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _run(self) -> None:
        shared = self._shared
        attempt = 0
        while True:
            self._hurry.clear()
            self._wants_redial = False
            began = shared.clock.monotonic()
            reason = await self._live_once()
            if self.is_up and shared.clock.monotonic() - began > shared.limits.retry_seconds_max:
                attempt = 0
            self._end(reason)
            wait = retry_seconds(attempt, shared.limits, shared.rng)
            attempt += 1
            try:
                async with asyncio.timeout(wait):
                    await self._hurry.wait()
            except TimeoutError:
                pass
            self._is_away = False

    def _end(self, reason: str) -> None:
        was_up, self.is_up = self.is_up, False
        if not self._wants_redial:
            self._is_away = True
            # What waits when a connection breaks is answers and messages to a peer that may be no
            # more: its next life has asked for none of that.
            self.stats.dropped += self._outbox.clear() if was_up else self._outbox.clip()
        self._on_change(self, False)
        node_id = self._target.node_id
        if self._wants_redial:
            log.info("raft_peer_dialled_anew", peer_id=node_id, lane=self.lane.value)
        elif self._shared.throttle.is_due((node_id, reason), self._shared.clock.monotonic()):
            log.warning(
                "raft_peer_lost" if was_up else "raft_peer_unreachable",
                peer_id=node_id,
                address=self._target.address,
                lane=self.lane.value,
                reason=reason,
            )

    async def _live_once(self) -> str:
        """Connect and write until the stream ends; return the reason for its end."""
        try:
            credentials = self._shared.credentials()
        except (SwarmError, OSError) as error:
            return f"this node's own credentials cannot be read: {error}"
        channel = secure_channel(
            self._target.address,
            self._target.server_name,
            credentials,
            self._shared.limits,
        )
        try:
            stub: raft_pb2_grpc.RaftAsyncStub = raft_pb2_grpc.RaftStub(channel)
            call = stub.Messages(None, metadata=self._target.metadata(self.lane))
            call.add_done_callback(lambda _call: self._filled.set())
            try:
                is_accepted = await wait_accepted(call, self._target, self._shared.limits)
            except TimeoutError:
                return "the peer did not accept the connection in time"
            if is_accepted:
                self.is_up = True
                self.stats.connects += 1
                self._on_change(self, True)
                for key, value in await call.initial_metadata():
                    if key == SENDER_KEY:
                        node_id, _, address = str(value).partition("=")
                        self._shared.suggest(NodeID(node_id), address)
                await self._write_all(call)
            outcome = await outcome_of(call, self._shared.limits.connect_seconds_max)
            return outcome.refusal or "the peer closed the stream"
        finally:
            await channel.close(None)

    async def _write_all(self, call: Call) -> None:
        """Write frames until the call has ended."""
        outbox, filled, stats = self._outbox, self._filled, self.stats
        filled.set()
        while True:
            await filled.wait()
            if call.done():
                return
            size = outbox.size
            messages = outbox.take()
            if not len(outbox) and not self._wants_redial:
                filled.clear()
            try:
                if messages:
                    stats.frames += 1
                    stats.messages += len(messages)
                    stats.bytes += size - outbox.size
                    await call.write(raft_pb2.Frame(messages=messages))
                elif self._wants_redial:
                    await self._finish(call)
                    return
            except aio.AioRpcError, asyncio.InvalidStateError:
                return

    async def _finish(self, call: Call) -> None:
        """Wait until the peer has read everything, so that no message is lost or out of order."""
        await call.done_writing()
        await outcome_of(call, self._shared.limits.connect_seconds_max)


async def wait_accepted(call: AnyCall, target: Target, limits: Limits) -> bool:
    """Wait until the peer has accepted a call (True) or refused it (False).

    A refusal has initial metadata, too, so a call is accepted only if they contain the peer's node
    ID. The reason of a refusal is in the call's outcome.

    Raises:
        TimeoutError: the peer did neither in time.
    """
    async with asyncio.timeout(limits.connect_seconds_max + limits.pause_seconds):
        for key, value in await call.initial_metadata():
            if key == ACCEPTED_BY_KEY:
                return bool(value == target.node_id)
    return False


async def outcome_of(call: AnyCall, timeout: float) -> raft_pb2.Outcome:
    """Wait for `timeout` seconds at most until a call has ended, and return its outcome.

    Errors of gRPC become outcomes, too.
    """
    if call.cancelled():
        # This node cancelled the call before. Awaiting it would raise `CancelledError`, as if the
        # current task were cancelled.
        return raft_pb2.Outcome(refusal="it did not respond in time")
    try:
        async with asyncio.timeout(timeout):
            return await call
    except TimeoutError:
        return raft_pb2.Outcome(refusal="it did not respond in time")
    except aio.AioRpcError as error:
        details = error.details()
        if details == _WRITE_FAILED or not details:
            details = "the connection was lost"
        return raft_pb2.Outcome(refusal=details)


class PeerLink:
    """The streams of both lanes to one peer, and what is known about the peer."""

    def __init__(
        self,
        target: Target,
        shared: SharedParts,
        on_unreachable: Callable[[NodeID], None],
        on_ended: Callable[[NodeID], None],
    ) -> None:
        """Begin to connect."""
        self.target = target
        self.contact: float | None = None
        self._clock = shared.clock
        self._on_unreachable = on_unreachable
        self._on_ended = on_ended
        self._probe: asyncio.Task[None] | None = None
        self._is_report_due = False
        self._streams = {lane: Stream(lane, target, shared, self._changed) for lane in Lane}

    @property
    def is_up(self) -> bool:
        """Whether the peer has accepted the streams of both lanes."""
        return all(stream.is_up for stream in self._streams.values())

    def stream(self, lane: Lane) -> Stream:
        """Return the stream of one lane."""
        return self._streams[lane]

    def send(self, lane: Lane, messages: Sequence[bytes]) -> None:
        """Queue messages; if any are dropped, report soon that the peer is unreachable."""
        if not self._streams[lane].put(messages):
            self._report()

    def heard(self) -> None:
        """Record that the peer has sent something."""
        self.contact = self._clock.monotonic()

    def hurry(self) -> None:
        """Connect at once the streams that wait for their next attempt."""
        for stream in self._streams.values():
            stream.hurry()

    def redial(self) -> None:
        """Open both streams again, with the present credentials."""
        for stream in self._streams.values():
            stream.redial()

    async def close(self) -> None:
        """End both streams."""
        if self._probe is not None:
            self._probe.cancel()
        await asyncio.gather(*(stream.close() for stream in self._streams.values()))

    def _changed(self, _stream: Stream, is_up: bool) -> None:  # noqa: FBT001 -- two callers, both here
        if is_up:
            self.heard()
            return
        self._report()
        if self._probe is None or self._probe.done():
            self._probe = asyncio.create_task(self._ask_host())

    async def _ask_host(self) -> None:
        """Find out whether the peer's program has ended, which an attempt to connect tells soonest.

        gRPC's own attempts take longer, and do not say what has failed.
        """
        if await is_refused(self.target.address):
            self._on_ended(self.target.node_id)

    def _report(self) -> None:
        """Report a loss in the next iteration of the event loop, once for several of them."""
        if not self._is_report_due:
            self._is_report_due = True
            asyncio.get_running_loop().call_soon(self._report_now)

    def _report_now(self) -> None:
        self._is_report_due = False
        self._on_unreachable(self.target.node_id)
