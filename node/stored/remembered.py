"""Stores the managers that this node knows, so that a worker finds its cluster after a restart.

Nothing in the file is secret. It need not be up to date, since any manager that is reached sends
the newest list. Certificates decide which managers are trusted.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import msgspec
import structlog

from disk.files import disk_error
from disk.replace import replace_file
from proto.errors import reason_of
from proto.ids import NodeID
from raft.core import Member, RaftID

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class RememberedMember(msgspec.Struct, frozen=True, kw_only=True):
    """A manager: `address` is that of its node port; `member_id` is its number in the log, or 0."""

    node_id: NodeID
    address: str
    member_id: int = 0
    is_voter: bool = True


_DECODER = msgspec.json.Decoder(tuple[RememberedMember, ...])


def read_remembered(path: Path) -> tuple[RememberedMember, ...]:
    """Return the stored managers; none if there is no file, or a damaged one.

    A damaged file is no error: a manager knows the others from its log, and a worker shows that it
    reaches no manager.
    """
    try:
        return _DECODER.decode(path.read_bytes())
    except FileNotFoundError:
        return ()
    except (msgspec.DecodeError, OSError) as error:
        log.warning("managers_file_damaged", path=str(path), error=reason_of(error))
        return ()


def write_remembered(path: Path, members: Iterable[RememberedMember]) -> None:
    """Write the file as a whole or not at all; it is durable on return.

    Raises:
        ResourceExhaustedError, UnavailableError: the disk failed.
    """
    try:
        replace_file(path, msgspec.json.format(msgspec.json.encode(tuple(members))))
    except OSError as error:
        raise disk_error(path, error) from error


def to_raft(members: Iterable[RememberedMember]) -> tuple[Member, ...]:
    """Return the managers with a known number, as members of the log's group."""
    return tuple(
        Member(RaftID(member.member_id), member.is_voter, member.node_id, member.address)
        for member in members
        if member.member_id
    )
