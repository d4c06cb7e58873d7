"""Snapshots: saving them for this member, sending them to peers that lag, and receiving them.

Snapshots are written and read in threads of their own, so that the log can be appended to at the
same time. A snapshot from the leader is written to a temporary file; it gets its final name when
the core decides to install it.
"""

from __future__ import annotations

import asyncio
import functools
import struct
from collections.abc import AsyncIterator, Iterator
from typing import override

import msgspec
import structlog

from disk import jobthread
from disk.files import disk_error
from proto.errors import DeniedError, SwarmError, UnavailableError, reason_of
from proto.system.backoff import add_jitter, compute_pause
from raft.core import RaftID, Snapshot, decode, encode
from raft.core.messages import Install
from raft.settings import NodeName, Transport
from raft.shell import Shell
from raft.snapshot import CHUNK_BYTES_MAX, SnapshotWriter
from raft.storage import Storage

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# Chunks are joined to portions of about this size for the thread.
PORTION_BYTES = 256 << 10
_END = b""
_BEGAN_ANEW = "this member reloaded its directory after a disk error; try again"
_LENGTH = struct.Struct(">I")


class Shipping(Shell):
    """The layer of snapshots; see the module."""

    @property
    def snapshot_index(self) -> int:
        """The index of the last entry in the newest durable snapshot; 0 without one."""
        return self._storage.snapshot_index

    @property
    def is_rotating(self) -> bool:
        """Whether files with an older data key are left; saving a snapshot removes them."""
        return self._storage.is_rotating

    async def save_snapshot(self, index: int, chunks: AsyncIterator[bytes]) -> None:
        """Save a snapshot of the state at `index` durably, then remove segments that it replaces.

        The log can be appended to at the same time. `restore` returns the same chunks.

        Args:
            index: an entry that was applied, not below the newest snapshot's.
            chunks: the state in pieces of at most 64 MiB.

        Raises:
            InvalidError: a chunk is too large.
            ResourceExhaustedError, UnavailableError: the disk failed; the older snapshot stays.
        """
        async with self._save_mutex:
            if self._is_closed or self._failure is not None or self._recovery is not None:
                raise self._refusal()
            assert 1 <= index <= self._applied
            storage = self._storage
            if storage.snapshot_index > index:
                # The leader has sent a newer snapshot, which the listener is installing.
                return
            if index > self._core.log.commit:
                # The core has started again from the disk, and its commit index is still lower.
                raise UnavailableError(_BEGAN_ANEW)
            snapshot = self._core.describe_snapshot(index)
            try:
                # Later entries go to a new segment, so that the present one can be removed.
                await self._wal_thread.run(storage.roll)
                writer = storage.snapshot_writer(snapshot, is_installed=False)
                await self._write_chunks(writer, chunks)
                async with self._publish_mutex:
                    await self._publish(storage, writer, index)
            except OSError as error:
                raise disk_error(storage.directory, error) from error
        log.info("snapshot_saved", directory=str(storage.directory), index=index)

    async def _publish(self, storage: Storage, writer: SnapshotWriter, index: int) -> None:
        """Give a complete snapshot its name, and remove segments and snapshots that it replaces.

        Raises:
            UnavailableError: the directory was read again since; the new snapshot is removed.
            OSError: the disk failed.
        """
        thread = self._open_snapshot_thread()
        if storage is not self._storage:
            await thread.run(writer.abandon)
            raise UnavailableError(_BEGAN_ANEW)
        await thread.run(writer.publish)
        if storage.snapshot_index > index:
            # The leader has sent a newer snapshot since.
            await thread.run(functools.partial(storage.remove_older, ()))
            return
        storage.snapshot = writer.snapshot
        kept = 0 if storage.is_rotating else self._kept(index)
        # Before anything can fail: a peer cannot be sent a snapshot that the storage has replaced.
        self._guarded(lambda: self._core.compact(index, self._kept(index)))
        paths = await self._wal_thread.run(lambda: storage.take_droppable(kept))
        await thread.run(lambda: storage.remove_older(paths))
        await self._wal_thread.run(storage.drop_keys)

    def _kept(self, index: int) -> int:
        """Return how many entries up to a snapshot's index are kept for slow followers.

        Some are always kept. More are kept for a peer that is catching up: without the entries that
        follow its snapshot, the peer would need another snapshot, and so on for ever.
        """
        raft_log = self._core.log
        settings = self._settings
        kept = min(settings.entries_kept, index - raft_log.start)
        while kept > 0 and raft_log.size(index - kept + 1, index) > settings.kept_bytes_max:
            kept //= 2
        needed = self._core.needed_from(index)
        if needed <= index and raft_log.size(needed, index) <= settings.awaited_bytes_max:
            kept = max(kept, index - needed + 1)
        return max(0, kept)

    async def rotate_data_key(self) -> int:
        """Encrypt everything that is written from now on with a new data key.

        Files with older data keys remain until a snapshot is saved at or after the returned index;
        that removes these files and then their keys. Until then `is_rotating` is true, also after a
        restart.

        Returns:
            The index of the last entry that is encrypted with an older data key.

        Raises:
            ResourceExhaustedError, UnavailableError: the disk failed; the call is to be repeated.
        """
        if self._is_closed or self._recovery is not None:
            raise self._refusal()
        try:
            index = await self._wal_thread.run(self._storage.rotate_data_key)
        except OSError as error:
            raise disk_error(self._storage.directory, error) from error
        log.info("data_key_rotated", directory=str(self._storage.directory))
        return index

    def _open_snapshot_thread(self) -> jobthread.JobThread:
        if self._snapshot_thread is None:
            self._snapshot_thread = self._new_thread("swarm-snapshot")
        return self._snapshot_thread

    async def _write_chunks(self, writer: SnapshotWriter, chunks: AsyncIterator[bytes]) -> None:
        """Write a snapshot durably under its temporary name; if that fails, remove the file."""
        thread = self._open_snapshot_thread()
        portion: list[bytes] = []
        portion_bytes = 0
        try:
            await thread.run(writer.start)
            async for chunk in chunks:
                portion.append(chunk)
                portion_bytes += len(chunk)
                if portion_bytes >= PORTION_BYTES:
                    full, portion, portion_bytes = portion, [], 0
                    await thread.run(functools.partial(writer.write, full))
            await thread.run(functools.partial(writer.write, portion))
            await thread.run(writer.complete)
        except BaseException:
            # After a cancellation this waits for the job under way: one thread, one order.
            await thread.run(writer.abandon)
            raise

    # Sending.

    @override
    def _offer(self, install: Install) -> None:
        self._spawn_soon(self._ship(install))

    async def _ship(self, install: Install) -> None:
        """Send a snapshot to a peer, and tell the core whether that succeeded."""
        is_sent = False
        member = self._known.get(install.to)
        storage = self._storage
        transport = self._transport
        if member is not None and transport is not None and storage.snapshot is not None:
            began = self._clock.monotonic()
            try:
                if storage.snapshot_index == install.snapshot.index:
                    await self._stream(transport, member.node_id, install)
                    is_sent = True
            except (SwarmError, OSError) as error:
                log.warning("snapshot_not_sent", peer_id=member.node_id, error=reason_of(error))
            except Exception as error:  # whatever failed, the core sends the peer another snapshot
                log.error(  # noqa: TRY400 -- the exception is given
                    "snapshot_not_sent", peer_id=member.node_id, error=repr(error), exc_info=error
                )
            if is_sent:
                seconds = round(self._clock.monotonic() - began, 3)
                index = install.snapshot.index
                log.info("snapshot_sent", peer_id=member.node_id, index=index, seconds=seconds)
        await self._pause_shipping(install.to, is_sent=is_sent)

        def work() -> None:
            self._core.snapshot_sent(install.to, is_sent=is_sent)
            self._pump()

        self._guarded(work)

    async def _pause_shipping(self, to: RaftID, *, is_sent: bool) -> None:
        """Wait after a failure to send a snapshot, longer after each in a row."""
        if is_sent:
            self._ship_failures.pop(to, None)
            return
        settings = self._settings
        failures = self._ship_failures.get(to, 0)
        self._ship_failures[to] = failures + 1
        longest = compute_pause(failures, settings.ship_seconds_first, settings.ship_seconds_max)
        await asyncio.sleep(add_jitter(longest, self._rng))

    async def _stream(self, transport: Transport, node_id: NodeName, install: Install) -> None:
        thread = self._new_thread("swarm-snapshot-out")
        try:
            chunks = self._read(thread, self._storage.read_snapshot())
            await transport.send_snapshot(node_id, encode([install]), chunks)
        finally:
            await thread.close()

    @staticmethod
    async def _read(thread: jobthread.JobThread, chunks: Iterator[bytes]) -> AsyncIterator[bytes]:
        """Yield chunks that a thread reads, each after its length, as the transport splits them."""

        def read() -> bytes:
            chunk = next(chunks, None)
            return _END if chunk is None else _LENGTH.pack(len(chunk)) + chunk

        while piece := await thread.run(read):
            yield piece

    # Receiving.

    async def on_snapshot(
        self, node_id: NodeName, header: bytes, chunks: AsyncIterator[bytes]
    ) -> None:
        """Receive a snapshot from a peer, whose node ID the transport has verified.

        Args:
            node_id: the peer's node ID.
            header: the encoded `Install` message.
            chunks: the content as `_read` yields it, split in any way.

        Raises:
            DeniedError: the header cannot be read, or is meant for another member.
            UnavailableError: this member cannot receive a snapshot now; the leader tries again.
            ResourceExhaustedError: the disk is full.
        """
        try:
            install, *rest = decode(header)
        except (msgspec.DecodeError, ValueError) as error:
            raise DeniedError(f"a snapshot of node {node_id} has no header") from error
        if rest or not isinstance(install, Install) or install.to != self._me.id:
            raise DeniedError(f"a snapshot of node {node_id} is not for member {self._me.id}")
        self._check_sender(node_id, install)
        storage = self._storage
        if self._recovery is not None or self._is_closed or self._installing is not None:
            raise UnavailableError("this member is busy with another snapshot or its disk")
        writer = storage.snapshot_writer(install.snapshot, is_installed=True)
        try:
            await self._write_chunks(writer, self._while_due(install.snapshot, chunks))
            await self._take(storage, install, writer)
        except _NotNeededError:
            # The core answers with its commit index; otherwise the leader would send it for ever.
            if self._is_closed:
                raise
            self._offer_to_core(install)
        except OSError as error:
            raise disk_error(storage.directory, error) from error

    async def _while_due(
        self, snapshot: Snapshot, chunks: AsyncIterator[bytes]
    ) -> AsyncIterator[bytes]:
        """Yield the original chunks, as long as the core may still need the snapshot."""
        buffer = bytearray()
        async for piece in chunks:
            if self._is_closed or self._core.log.commit > snapshot.index:
                raise _NotNeededError("the snapshot is no longer needed")
            buffer += piece
            while len(buffer) >= _LENGTH.size:
                end = _LENGTH.size + _LENGTH.unpack_from(buffer)[0]
                if end > _LENGTH.size + CHUNK_BYTES_MAX:
                    raise DeniedError("a chunk of the snapshot is too large")
                if len(buffer) < end:
                    break
                yield bytes(buffer[_LENGTH.size : end])
                del buffer[:end]
        if buffer:
            raise UnavailableError("the snapshot was truncated")

    async def _take(self, storage: Storage, install: Install, writer: SnapshotWriter) -> None:
        """Offer a complete snapshot to the core, and remove it if the core does not install it.

        Raises:
            UnavailableError: the directory was read again since, which removed the file.
            OSError: the disk failed.
        """
        if storage is not self._storage or self._recovery is not None:
            await self._open_snapshot_thread().run(writer.abandon)
            raise UnavailableError(_BEGAN_ANEW)
        key = (install.snapshot.index, install.snapshot.term)
        self._received[key] = writer
        self._offer_to_core(install)
        if self._received.pop(key, None) is not None:
            await self._open_snapshot_thread().run(writer.abandon)

    def _offer_to_core(self, install: Install) -> None:
        self._heard[install.sender] = self._clock.monotonic()

        def work() -> None:
            self._catch_up()
            self._core.step(install)
            self._pump()

        self._guarded(work)


class _NotNeededError(UnavailableError):
    """A snapshot is not needed any more, because the log has gone beyond it."""
