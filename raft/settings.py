"""The settings of a member, and the interface to the transport that carries its messages."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import Protocol

import msgspec

from raft.limits import Lane

NodeName = str


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of one member; members of a group may have different ones.

    Attributes:
        tick_seconds: the length of one tick of the core.
        election_ticks: see `raft.core.CoreConfig`.
        extra_ticks_max: see `raft.core.CoreConfig`. The default makes a ceiling of 10 s, which is
            Docker Swarm's fixed time-out.
        heartbeat_ticks: see `raft.core.CoreConfig`.
        has_lease_reads: see `raft.core.CoreConfig`. It is unsafe on machines that can be paused
            from outside.
        in_flight_bytes_max: the size of all proposals that are not committed yet.
        batch_bytes_max: the approximate size of the batches in which proposals enter the log.
        entries_kept: how many entries before a snapshot are kept for slow followers.
        kept_bytes_max: the size of these entries; fewer of them are kept if they are larger.
        awaited_bytes_max: entries that a peer which is catching up will need soon are kept as well,
            if they are no larger than this.
        unstored_bytes_max: while the disk hangs, no more entries of a leader than this are read.
        ship_seconds_first: the pause after the first failure to send a snapshot; it doubles.
        ship_seconds_max: the longest of these pauses.
    """

    tick_seconds: float = 0.1
    election_ticks: int = 10
    extra_ticks_max: int = 90
    heartbeat_ticks: int = 1
    has_lease_reads: bool = False
    in_flight_bytes_max: int = 64 << 20
    batch_bytes_max: int = 1 << 20
    entries_kept: int = 500
    kept_bytes_max: int = 16 << 20
    awaited_bytes_max: int = 64 << 20
    unstored_bytes_max: int = 16 << 20
    ship_seconds_first: float = 0.1
    ship_seconds_max: float = 30.0


class Transport(Protocol):
    """Carries messages between members; implemented by `nodeport.raft.transport.Transport`."""

    def set_peer(self, node_id: str, address: str, /) -> None:
        """Connect to a peer at this address, and stay connected."""

    def remove_peer(self, node_id: str, /) -> None:
        """Close the connections to a peer."""

    def send(self, node_id: str, messages: Sequence[bytes], /, *, lane: Lane = ...) -> None:
        """Queue messages for a peer; some may be lost, but those of one lane keep their order."""

    async def send_snapshot(
        self, node_id: str, header: bytes, chunks: AsyncIterator[bytes], /
    ) -> None:
        """Send a snapshot; return when the peer has received and checked it."""

    async def close(self) -> None:
        """Close all connections."""
