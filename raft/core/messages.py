"""The messages between members, and their encoding.

Every message has its `sender`, its receiver `to` and the sender's `term`. `README.md` has a table
of who sends which message when. Several messages are encoded together, as msgpack arrays with a
number for the kind of each. Decoding checks all types, so that invalid bytes raise nothing but
`msgspec.DecodeError`.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from raft.core.values import Entries, RaftID, Snapshot


class PreVote(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """Asks whether the receiver would vote for the sender in the next term.

    A pre-vote changes the state of neither member.
    """

    sender: RaftID
    to: RaftID
    term: int
    last_index: int
    last_term: int


class PreVoteReply(msgspec.Struct, frozen=True, array_like=True, tag=2, gc=False):
    """Answers a `PreVote`; `asked` is the term that the pre-vote was about."""

    sender: RaftID
    to: RaftID
    term: int
    asked: int
    is_granted: bool


class Vote(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """Asks for the receiver's vote in the sender's term.

    `is_forced` says that the former leader itself asked the sender to start the election.
    """

    sender: RaftID
    to: RaftID
    term: int
    last_index: int
    last_term: int
    is_forced: bool


class VoteReply(msgspec.Struct, frozen=True, array_like=True, tag=4, gc=False):
    """Answers a `Vote`; a granted vote is sent only after it is durable."""

    sender: RaftID
    to: RaftID
    term: int
    is_granted: bool


class Append(msgspec.Struct, frozen=True, array_like=True, tag=5, gc=False):
    """Sends the entries that follow `previous_index`, and the leader's commit index."""

    sender: RaftID
    to: RaftID
    term: int
    previous_index: int
    previous_term: int
    commit: int
    entries: Entries


class AppendReply(msgspec.Struct, frozen=True, array_like=True, tag=6, gc=False):
    """Answers an `Append` or an `Install`.

    Attributes:
        index: the last entry up to which the follower durably has the leader's log; if the entries
            were rejected, the `previous_index` at which the logs differ.
        is_rejected: whether the entries were rejected.
        hint_index: after a rejection, the last index at which the two logs may still agree.
        hint_term: the term of the follower's entry at `hint_index`.
    """

    sender: RaftID
    to: RaftID
    term: int
    index: int
    is_rejected: bool = False
    hint_index: int = 0
    hint_term: int = 0


class Heartbeat(msgspec.Struct, frozen=True, array_like=True, tag=7, gc=False):
    """Says that the sender leads, and what is committed.

    Attributes:
        commit: the commit index, but no more than what the follower is known to have.
        round: the number of the heartbeat's round, which the follower answers; 0 wants no answer.
        delay: the largest recent delay in the group, in ticks (`timeouts.py`).
    """

    sender: RaftID
    to: RaftID
    term: int
    commit: int
    round: int
    delay: int = 0


class HeartbeatReply(msgspec.Struct, frozen=True, array_like=True, tag=8, gc=False):
    """Answers a `Heartbeat`: the sender followed the leader when it received this round.

    Attributes:
        delay: the largest recent delay that the sender has observed, in ticks (`timeouts.py`).
        life: the number that the sender drew at its start; 0 if its time-out does not adapt.
    """

    sender: RaftID
    to: RaftID
    term: int
    round: int
    delay: int = 0
    life: int = 0


class Install(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Tells a follower to install a snapshot, whose content the caller has sent on a stream."""

    sender: RaftID
    to: RaftID
    term: int
    snapshot: Snapshot


class TimeoutNow(msgspec.Struct, frozen=True, array_like=True, tag=10, gc=False):
    """Tells a follower to start an election at once, because the leader hands over to it."""

    sender: RaftID
    to: RaftID
    term: int


class ReadRequest(msgspec.Struct, frozen=True, array_like=True, tag=11, gc=False):
    """Asks the leader for the index that makes a follower's read linearizable.

    Attributes:
        context: the follower's number for the read.
        life: the random number that the follower drew at its start.
    """

    sender: RaftID
    to: RaftID
    term: int
    context: int
    life: int


class ReadReply(msgspec.Struct, frozen=True, array_like=True, tag=12, gc=False):
    """Answers a `ReadRequest` with the index; `context` and `life` are the request's."""

    sender: RaftID
    to: RaftID
    term: int
    context: int
    index: int
    life: int


Message = (
    PreVote
    | PreVoteReply
    | Vote
    | VoteReply
    | Append
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | Install
    | TimeoutNow
    | ReadRequest
    | ReadReply
)

_ENCODER = msgspec.msgpack.Encoder()
_DECODER: msgspec.msgpack.Decoder[list[Message]] = msgspec.msgpack.Decoder(list[Message])


def encode(messages: Sequence[Message]) -> bytes:
    """Encode messages."""
    return _ENCODER.encode(messages)


def decode(data: bytes) -> list[Message]:
    """Decode messages.

    Raises:
        msgspec.DecodeError: the bytes are no message.
    """
    return _DECODER.decode(data)
