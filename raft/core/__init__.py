"""The Raft consensus algorithm of one member as a pure state machine; see `README.md`."""

from typing import TYPE_CHECKING

from proto.lazy import lazy_exports
from raft.core.values import (
    NOBODY,
    Accepted,
    Entries,
    HardState,
    InFavour,
    Member,
    Membership,
    NotLeader,
    RaftID,
    ReadState,
    RefusalCode,
    Refused,
    Role,
    Snapshot,
)

# A worker never loads these.
if TYPE_CHECKING:
    from raft.core.config import CoreConfig
    from raft.core.membership import (
        AddLearner,
        Change,
        Demote,
        Promote,
        Readdress,
        RemoveMember,
        bootstrap,
        decode_membership,
        encode_membership,
        force_new_cluster,
    )
    from raft.core.messages import Message, decode, encode
    from raft.core.node import Core
    from raft.core.ready import Ready
else:
    __getattr__ = lazy_exports(
        __name__,
        {
            "config": ("CoreConfig",),
            "membership": (
                "AddLearner",
                "Change",
                "Demote",
                "Promote",
                "Readdress",
                "RemoveMember",
                "bootstrap",
                "decode_membership",
                "encode_membership",
                "force_new_cluster",
            ),
            "messages": ("Message", "decode", "encode"),
            "node": ("Core",),
            "ready": ("Ready",),
        },
    )

__all__ = [
    "NOBODY",
    "Accepted",
    "AddLearner",
    "Change",
    "Core",
    "CoreConfig",
    "Demote",
    "Entries",
    "HardState",
    "InFavour",
    "Member",
    "Membership",
    "Message",
    "NotLeader",
    "Promote",
    "RaftID",
    "ReadState",
    "Readdress",
    "Ready",
    "RefusalCode",
    "Refused",
    "RemoveMember",
    "Role",
    "Snapshot",
    "bootstrap",
    "decode",
    "decode_membership",
    "encode",
    "encode_membership",
    "force_new_cluster",
]
