"""The limits and time-outs of the transport between managers. Pure."""

from __future__ import annotations

import enum
import random

import msgspec

from proto.system.backoff import add_jitter, compute_pause

KIB = 1024
MIB = 1024 * KIB


class Lane(enum.Enum):
    """One of two streams of messages to a peer.

    Messages of one lane arrive in order, and no lane waits for the other. Each has its own TCP
    connection, so that no heartbeat waits behind megabytes of entries: neither in this process's
    queue, nor because of HTTP/2's flow control, nor in the kernel's buffers.
    """

    CONTROL = "control"
    """Heartbeats, votes and all replies: small and urgent. A full queue drops the oldest."""

    ENTRIES = "entries"
    """Appends: large, and useless after a gap. A full queue drops the newest."""


MANAGER_PAUSE_SECONDS = 15.0
"""`Limits.pause_seconds` between managers. A connection that breaks because a manager is busy with
the handshakes of nodes would have to wait behind them, and the cluster would have no leader."""


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits and time-outs of the transport.

    Attributes:
        message_bytes_max: the size of one encoded message; a proposal has at most 1.5 MiB.
        frame_bytes: messages are joined to frames of up to this size; a larger message has a frame
            of its own.
        control_messages_max: how many messages are queued for one peer on the control lane.
        control_bytes_max: the size of these messages together.
        control_messages_kept: how many of them are kept while the peer cannot be reached.
        entries_messages_max: how many messages are queued for one peer on the entries lane.
        entries_bytes_max: the size of these messages together.
        window_bytes: how much a sender may send on a stream before the receiver reads it. With a
            round trip of 100 ms this allows 40 MiB/s.
        snapshot_header_bytes_max: the size of the first piece of a snapshot's stream.
        snapshot_chunk_bytes: the size of the other pieces; larger chunks are split.
        snapshot_stall_seconds_max: a snapshot's stream without progress for so long is aborted.
        snapshot_finish_seconds_max: how long the receiver may take from the last piece to its
            answer.
        connect_seconds_max: how long it may take to connect and open a stream.
        retry_seconds_first: the pause before the first retry is at most this, and at least half.
        retry_seconds_max: the longest pause before a retry.
        keepalive_seconds: a client sends a ping on a connection that was silent for so long.
        keepalive_answer_seconds: the client closes the connection without an answer by then.
        server_keepalive_seconds: a server sends a ping on a connection that was silent for so long.
            This can be longer, because the client also watches the connection, and a manager may
            have a thousand workers.
        server_keepalive_answer_seconds: the server closes the connection without an answer by then.
        handshake_seconds_max: how long the TLS handshake may take.
        idle_seconds_max: a connection without streams is closed after this time.
        pause_seconds: how much longer a peer whose kernel acknowledges data may take to answer a
            ping, or to accept a stream.
    """

    message_bytes_max: int = 4 * MIB
    frame_bytes: int = 256 * KIB
    control_messages_max: int = 4_096
    control_bytes_max: int = 8 * MIB
    control_messages_kept: int = 64
    entries_messages_max: int = 8_192
    entries_bytes_max: int = 32 * MIB
    window_bytes: int = 4 * MIB
    snapshot_header_bytes_max: int = 64 * KIB
    snapshot_chunk_bytes: int = 256 * KIB
    snapshot_stall_seconds_max: float = 30.0
    snapshot_finish_seconds_max: float = 120.0
    connect_seconds_max: float = 2.0
    retry_seconds_first: float = 0.01
    retry_seconds_max: float = 0.5
    keepalive_seconds: float = 0.5
    keepalive_answer_seconds: float = 0.5
    server_keepalive_seconds: float = 5.0
    server_keepalive_answer_seconds: float = 5.0
    handshake_seconds_max: float = 15.0
    idle_seconds_max: float = 60.0
    pause_seconds: float = 0.0

    @property
    def received_bytes_max(self) -> int:
        """The largest frame that a peer which keeps to the limits can send."""
        return self.message_bytes_max + self.frame_bytes + 64 * KIB


def retry_seconds(attempt: int, limits: Limits, rng: random.Random) -> float:
    """Return the pause after a failed attempt to connect.

    The longest pause doubles from `retry_seconds_first` to `retry_seconds_max`. The result is drawn
    between half of it and all of it, so that members that lost the same peer do not all try again
    at the same time.

    Args:
        attempt: the number of failures in a row before this one.
        limits: the limits of the transport.
        rng: draws the pause.
    """
    assert attempt >= 0
    longest = compute_pause(attempt, limits.retry_seconds_first, limits.retry_seconds_max)
    return add_jitter(longest, rng)
