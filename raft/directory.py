"""Opening and creating a member's directory, and `force_cluster_of_one` for a lone survivor."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator
from pathlib import Path

import structlog

from disk.files import Files, disk_error
from proto.errors import (
    ConflictError,
    NotFoundError,
)
from proto.world import SecureRandom, draw_secret
from raft.core import (
    Entries,
    HardState,
    Member,
    RaftID,
    force_new_cluster,
)
from raft.keys import KeyRing, RandomBytes
from raft.members import new_id
from raft.settings import NodeName
from raft.storage import Storage, StoredLog, Write, newest_membership

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


def check_new(storage: Storage) -> None:
    """Make sure that the directory has no log yet.

    Raises:
        ConflictError: there is a log already.
    """
    if not storage.stored.is_empty:
        raise ConflictError(f"{storage.directory} already contains a Raft log")


def existing(storage: Storage) -> StoredLog:
    """Return the stored state of a directory that must have a log.

    Raises:
        NotFoundError: there is no log.
    """
    if storage.stored.is_empty:
        raise NotFoundError("replicated log", str(storage.directory))
    return storage.stored


@contextlib.asynccontextmanager
async def closed_on_error(storage: Storage) -> AsyncIterator[None]:
    """Open a block that closes the storage if it fails."""
    try:
        yield
    except BaseException:
        await asyncio.to_thread(storage.close)
        raise


async def open_storage(
    directory: Path,
    keys: KeyRing,
    files: Files | None,
    rng: SecureRandom,
    segment_bytes: int,
) -> Storage:
    """Open a member's directory in a thread; see `Storage.open`."""
    return await asyncio.to_thread(
        Storage.open,
        directory,
        keys,
        files=files,
        rng_bytes=rng.randbytes,
        segment_bytes=segment_bytes,
    )


async def write_first(
    storage: Storage, member_id: RaftID, first: tuple[HardState, Entries | None]
) -> None:
    """Store the first hard state and entries of a member, and add them to `storage.stored`."""
    await asyncio.to_thread(_write_and_read, storage, member_id, first)


def _write_and_read(
    storage: Storage, member_id: RaftID, first: tuple[HardState, Entries | None]
) -> None:
    storage.member_id = member_id
    try:
        storage.write([Write(*first)])
    except OSError as error:
        raise disk_error(storage.directory, error) from error
    storage.add_to_stored(*first)


def force_cluster_of_one(
    directory: Path,
    keys: KeyRing,
    *,
    node_id: NodeName,
    address: str,
    rng: random.Random,
    files: Files | None = None,
    rng_bytes: RandomBytes = draw_secret,
) -> RaftID:
    """Make a cluster of one manager from the log of a survivor.

    This is for an operator whose other managers are lost. Afterwards `RaftNode.open` opens the log.
    All entries in the survivor's log count as committed. Entries that other managers had
    acknowledged and the survivor never received are lost. The survivor gets a new number, and
    messages from members of the old group are ignored. The call blocks for the disk.

    Args:
        directory: the log's directory.
        keys: the open key ring.
        node_id: the survivor's node ID.
        address: the address at which other managers will reach it.
        rng: draws the new number.
        files: the file system; the machine's own if not given.
        rng_bytes: makes the salts of new files.

    Returns:
        The survivor's new number.

    Raises:
        InUseError: the survivor's daemon is running.
        NotFoundError: there is no log.
        CorruptError: something stored is damaged or missing.
        ResourceExhaustedError, UnavailableError: the disk failed and nothing has changed; the call
            can be repeated.
    """
    storage = Storage.open(directory, keys, files=files, rng_bytes=rng_bytes)
    try:
        stored = existing(storage)
        me = Member(new_id(rng), True, node_id, address)
        hard_state, entries = force_new_cluster(
            stored.hard_state, stored.last_index, newest_membership(stored), me
        )
        storage.member_id = me.id
        try:
            storage.write([Write(hard_state, entries)])
        except OSError as error:
            raise disk_error(directory, error) from error
        log.warning(
            "cluster_of_one_forced",
            directory=str(directory),
            last_index=entries.last,
            member_id=me.id,
        )
        return me.id
    finally:
        storage.close()
