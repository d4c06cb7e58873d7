"""Sends one snapshot to a peer, over a connection of its own."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from grpc import aio

from nodeport.endpoints import secure_channel
from nodeport.raft.link import SharedParts, Target, outcome_of, wait_accepted
from proto.errors import DeniedError, UnavailableError
from proto.v1 import raft_pb2, raft_pb2_grpc
from raft.limits import Limits

Call = aio.StreamUnaryCall[raft_pb2.SnapshotChunk, raft_pb2.Outcome]


async def send_snapshot(
    target: Target, shared: SharedParts, header: bytes, chunks: AsyncIterator[bytes]
) -> None:
    """Send the header and the content of a snapshot; return when the peer has stored them.

    Raises:
        DeniedError: the peer does not accept snapshots from this node.
        UnavailableError: the peer cannot be reached, has failed, or has stopped reading.
    """
    channel = secure_channel(
        target.address, target.server_name, shared.credentials(), shared.limits
    )
    stub: raft_pb2_grpc.RaftAsyncStub = raft_pb2_grpc.RaftStub(channel)
    call = stub.Snapshot(None, metadata=target.metadata())
    try:
        if await wait_accepted(call, target, shared.limits):
            await _write_all(call, shared.limits, header, chunks)
        outcome = await outcome_of(call, shared.limits.snapshot_finish_seconds_max)
    except TimeoutError as error:
        raise UnavailableError(f"node {target.node_id} stopped receiving the snapshot") from error
    finally:
        call.cancel()
        await channel.close(None)
    if outcome.refusal:
        reason = f"node {target.node_id} rejected the snapshot: {outcome.refusal}"
        raise DeniedError(reason) if outcome.is_denied else UnavailableError(reason)


async def _write_all(
    call: Call, limits: Limits, header: bytes, chunks: AsyncIterator[bytes]
) -> None:
    """Write the messages of the stream; return early if the peer ends it.

    The reason for such an end is in the call's outcome, not in the exception of the write.
    """
    try:
        async with asyncio.timeout(limits.snapshot_stall_seconds_max):
            await call.write(raft_pb2.SnapshotChunk(header=header))
        async for chunk in chunks:
            for start in range(0, len(chunk), limits.snapshot_chunk_bytes):
                data = chunk[start : start + limits.snapshot_chunk_bytes]
                async with asyncio.timeout(limits.snapshot_stall_seconds_max):
                    await call.write(raft_pb2.SnapshotChunk(data=data))
        async with asyncio.timeout(limits.snapshot_stall_seconds_max):
            await call.write(raft_pb2.SnapshotChunk(is_last=True))
            await call.done_writing()
    except aio.AioRpcError, asyncio.InvalidStateError:
        return
