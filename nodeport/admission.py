"""The leader's answer to a node that becomes a manager, as a value without gRPC."""

from __future__ import annotations

from typing import override

import msgspec

from raft.core import Member, RaftID


class Admission(msgspec.Struct, frozen=True):
    """What a new manager needs to take part in the replicated log."""

    member_id: RaftID
    members: tuple[Member, ...]
    unlock_key: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return f"Admission(member_id={self.member_id})"
