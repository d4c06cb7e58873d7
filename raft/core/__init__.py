"""The Raft consensus algorithm of one member as a pure state machine; see `README.md`."""

from typing import TYPE_CHECKING

from proto.late import LateName, export_late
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
    import raft.core.config
    import raft.core.membership
    import raft.core.messages
    import raft.core.node
    import raft.core.ready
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
    raft = LateName("raft")

_LATE = (
    raft.core.config.CoreConfig,
    raft.core.membership.AddLearner,
    raft.core.membership.Change,
    raft.core.membership.Demote,
    raft.core.membership.Promote,
    raft.core.membership.Readdress,
    raft.core.membership.RemoveMember,
    raft.core.membership.bootstrap,
    raft.core.membership.decode_membership,
    raft.core.membership.encode_membership,
    raft.core.membership.force_new_cluster,
    raft.core.messages.Message,
    raft.core.messages.decode,
    raft.core.messages.encode,
    raft.core.node.Core,
    raft.core.ready.Ready,
)
if not TYPE_CHECKING:  # Otherwise mypy would accept any name from this package.
    __getattr__ = export_late(__name__, _LATE)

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
