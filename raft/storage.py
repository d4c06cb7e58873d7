"""`Storage`, the directory in which a member stores its log and its newest snapshot.

It combines `raft.wal` and `raft.snapshot`. Its methods block for the disk, so the member calls them
in threads. A *step* is what one Ready of the core has to store. Invariants beside those of the two:

* a record has complete steps in their order, each with its hard state. So after a crash the first
  of the steps are there, and the newest record has the newest hard state;
* the entries of a step replace everything that is stored from their first index on. Segments are
  never rewritten: the later record counts;
* the oldest segment begins with a hard state, because `roll` writes one to each new segment;
* a snapshot from a leader has its final name before the log is begun anew after it. A crash in
  between is repaired at the next start: the snapshot's description says that a leader sent it, so a
  log that ends before it, or has another entry at its index, is void.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
import structlog

from disk.files import Files, Lock, RealFiles, disk_error
from disk.replace import replace_file
from proto.errors import CorruptError, SwarmError, reason_of
from proto.world import draw_secret
from raft import format as layout
from raft import snapshot as snapshots
from raft.core import NOBODY, Entries, HardState, Snapshot
from raft.keys import KeyRing, RandomBytes
from raft.stored import (
    NO_SNAPSHOT,
    About,
    RecordReader,
    StoredLog,
    completed,
    describe_snapshot,
    encode_about,
    is_void,
    newest_membership,
)
from raft.wal import SEGMENT_BYTES, Wal

__all__ = ["Storage", "StoredLog", "Write", "newest_membership"]

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOCK_NAME = "log.lock"
WAL_NAME = "wal"
SNAPSHOTS_NAME = "snapshots"
# This file has the number of a member that has lost confirmed entries and must take no part.
FORGOTTEN_NAME = "forgotten"
# Entries of more bytes than this are spread over several records.
RECORD_PART_BYTES = 8 << 20


class Write(msgspec.Struct, frozen=True, gc=False):
    """One step to store; see `raft.core.Ready`.

    Attributes:
        hard_state: the new hard state; None if it has not changed.
        entries: the entries to append; None if there are none.
        install: a complete snapshot from a leader, which is installed first; None without one.
    """

    hard_state: HardState | None
    entries: Entries | None
    install: snapshots.SnapshotWriter | None = None


class Storage:
    """The open directory of one member.

    Attributes:
        directory: the path of the directory.
        member_id: the member's number; `NOBODY` in an empty directory.
        stored: what was stored when the directory was opened; `release` drops it.
        hard_state: the newest durable hard state.
        snapshot: the newest durable snapshot; None without one.
    """

    def __init__(
        self,
        directory: Path,
        keys: KeyRing,
        *,
        files: Files,
        rng_bytes: RandomBytes,
        segment_bytes: int,
        lock: Lock,
        received: int = 0,
    ) -> None:
        """Read the directory; callers use `open`."""
        self.directory = directory
        self._keys = keys
        self._files = files
        self._rng_bytes = rng_bytes
        self._segment_bytes = segment_bytes
        self._lock = lock
        self.member_id = NOBODY
        # The number of snapshots received so far, for their temporary names. It continues after a
        # fault, because an earlier writer may still have its file open.
        self._received = received
        self.snapshot: snapshots.SnapshotFile | None = None
        self._read()

    @classmethod
    def open(
        cls,
        directory: Path,
        keys: KeyRing,
        *,
        files: Files | None = None,
        rng_bytes: RandomBytes = draw_secret,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> Storage:
        """Open a member's directory, and read and check everything in it.

        Args:
            directory: the directory, which is created if it is missing. The key ring may be in the
                same directory.
            keys: the open key ring; the caller closes it.
            files: the file system; the machine's own if not given.
            rng_bytes: makes the salts of new files.
            segment_bytes: the size of a segment file, beyond which a new one is begun.

        Raises:
            InUseError: another process has the directory open.
            CorruptError: something stored is damaged or missing; nothing was applied.
            ResourceExhaustedError, UnavailableError: the disk failed.
        """
        files = files or RealFiles()
        with _as_swarm_error(directory):
            files.make_directory(directory)
            lock = files.lock(directory / LOCK_NAME)
        try:
            with _as_swarm_error(directory):
                return cls(
                    directory,
                    keys,
                    files=files,
                    rng_bytes=rng_bytes,
                    segment_bytes=segment_bytes,
                    lock=lock,
                )
        except BaseException:
            lock.close()
            raise

    def reopen(self) -> Storage:
        """Read the directory again after a fault of the disk, without giving up the lock.

        Returns:
            A new object; this one must not be used any more.

        Raises:
            CorruptError, ResourceExhaustedError, UnavailableError: as for `open`; the call can be
                repeated.
        """
        with _as_swarm_error(self.directory):
            self._wal.abandon()
            return Storage(
                self.directory,
                self._keys,
                files=self._files,
                rng_bytes=self._rng_bytes,
                segment_bytes=self._segment_bytes,
                lock=self._lock,
                received=self._received,
            )

    def _read(self) -> None:
        place = self.directory / SNAPSHOTS_NAME
        found = self.snapshot = snapshots.find_newest(self._files, place, self._keys)
        index = found.index if found else 0
        about = describe_snapshot(str(found.path), found.about) if found else NO_SNAPSHOT
        reader = RecordReader()
        self._wal = Wal.open(
            self.directory / WAL_NAME,
            self._keys,
            files=self._files,
            rng_bytes=self._rng_bytes,
            snapshot_index=index,
            may_skip=about.is_installed,
            visit=reader.visit,
            segment_bytes=self._segment_bytes,
        )
        entries = reader.entries()
        self.member_id = reader.member_id
        if found is not None and self.member_id == NOBODY:
            self._wal.abandon()
            reason = "the log has no record with the member's number, although there is a snapshot"
            raise CorruptError(str(self.directory / WAL_NAME), 0, reason)
        self.hard_state = completed(reader.hard_state, about.snapshot, entries)
        begins_anew = about.is_installed and is_void(about.snapshot, entries, reader.last)
        if begins_anew:
            entries = None
        self.stored = StoredLog(self.member_id, self.hard_state, about.snapshot, entries)
        if begins_anew:
            self._begin_after(index)
        self._tidy()

    @property
    def last_index(self) -> int:
        """The last entry of the durable log."""
        return self._wal.last_index

    @property
    def is_rotating(self) -> bool:
        """Whether files with an older data key are left; saving a snapshot removes them."""
        return len(self._keys.ids) > 1

    @property
    def snapshot_index(self) -> int:
        """The index of the last entry in the newest durable snapshot; 0 without one."""
        return self.snapshot.index if self.snapshot else 0

    @property
    def has_forgotten(self) -> bool:
        """Whether this member has lost entries that it had confirmed; see `mark_forgotten`."""
        path = self.directory / FORGOTTEN_NAME
        if not self._files.exists(path):
            return False
        with self._files.read(path) as stream:
            return stream.read() == b"%d" % self.member_id

    def mark_forgotten(self) -> None:
        """Store durably that this member has lost entries that it had confirmed.

        The mark has the member's number, so it does not concern the new member that
        `force_cluster_of_one` makes in the same directory.

        Raises:
            OSError: the disk is full or failed.
        """
        replace_file(self.directory / FORGOTTEN_NAME, b"%d" % self.member_id, files=self._files)

    def release(self) -> None:
        """Drop `stored`, which the core has by now, to free the memory."""
        self.stored = StoredLog(self.member_id, self.hard_state, Snapshot(), None)

    def add_to_stored(self, hard_state: HardState, entries: Entries | None) -> None:
        """Add to `stored` what was written before there was a core."""
        stored = self.stored
        joined = entries
        if stored.entries is not None and entries is not None:
            reader = RecordReader()
            for run in (stored.entries, entries):
                reader.add(run)
            joined = reader.entries()
        self.stored = StoredLog(
            self.member_id, hard_state, stored.snapshot, joined or stored.entries
        )

    def write(self, writes: Sequence[Write]) -> None:
        """Store steps durably, in their order.

        Raises:
            OSError: the disk is full or failed; perhaps the first of the steps are stored.
            UncertainError: the disk failed, and which steps are stored is known only after the
                directory was read again.
        """
        steps: list[layout.Step] = []
        size = 0
        last = self._wal.last_index
        hard_state = self.hard_state
        for write in writes:
            hard_state = write.hard_state or hard_state
            if write.install is not None:
                self._append(steps, last)
                steps, size = [], 0
                last = self._install(write.install, hard_state)
            entries = write.entries
            if entries is None:
                steps.append(layout.Step(hard_state))
                continue
            for part in _parts(entries):
                part_size = sum(map(len, part.data)) + 8 * len(part.data)
                if size and size + part_size > RECORD_PART_BYTES:
                    self._append(steps, last)
                    steps, size = [], 0
                steps.append(layout.Step(hard_state, part))
                size += part_size
                last = part.last
        self._append(steps, last)

    def _append(self, steps: list[layout.Step], last: int) -> None:
        if steps:
            assert self.member_id != NOBODY, "the member's number is set before the first write"
            packed = layout.pack_content(layout.RecordContent(self.member_id, steps))
            self._wal.append(packed, last)
            self.hard_state = steps[-1].hard_state

    def _install(self, writer: snapshots.SnapshotWriter, hard_state: HardState) -> int:
        """Give a snapshot from a leader its final name, and begin the log anew after its index."""
        writer.publish()
        assert writer.snapshot is not None
        self.snapshot = writer.snapshot
        self.hard_state = hard_state
        self._begin_after(self.snapshot.index)
        self._remove_older_snapshots()
        return self.snapshot.index

    def _begin_after(self, index: int) -> None:
        paths = self._wal.skip_to(index)
        self._append([layout.Step(self.hard_state)], index)
        self._remove(paths)

    def roll(self) -> None:
        """Begin a new segment with the current data key.

        Raises:
            OSError: the disk is full or failed.
        """
        self._wal.roll()
        self._append([layout.Step(self.hard_state)], self._wal.last_index)

    def rotate_data_key(self) -> int:
        """Make a new data key, and begin a new segment with it.

        Returns:
            The last entry that is encrypted with an older data key.

        Raises:
            OSError: the disk is full or failed; the call can be repeated.
            ResourceExhaustedError, UnavailableError: the key ring could not be written; the call
                can be repeated.
        """
        self._keys.add_data_key()
        self.roll()
        return self._wal.last_index

    def snapshot_writer(
        self, snapshot: Snapshot, *, is_installed: bool
    ) -> snapshots.SnapshotWriter:
        """Return a writer for a snapshot.

        Args:
            snapshot: the snapshot's description.
            is_installed: whether a leader sends the snapshot. It then gets its final name only when
                the core decides to install it.
        """
        temporary_name = ""
        if is_installed:
            self._received += 1
            temporary_name = f"received-{self._received}.tmp"
        return snapshots.SnapshotWriter(
            self.directory / SNAPSHOTS_NAME,
            snapshot.index,
            self._keys,
            files=self._files,
            rng_bytes=self._rng_bytes,
            about=encode_about(About(snapshot, is_installed)),
            temporary_name=temporary_name,
        )

    def read_snapshot(self) -> Iterator[bytes]:
        """Yield the chunks of the newest snapshot, if there is one.

        Raises:
            CorruptError: the file was damaged after it was checked at the start.
        """
        if self.snapshot is None:
            return iter(())
        return snapshots.read_snapshot(self._files, self.snapshot.path, self._keys)

    def take_droppable(self, entries_kept: int) -> list[Path]:
        """Give up the segments that are not needed beside the newest snapshot; return their files.

        Segments with any of the last `entries_kept` entries up to the snapshot's index stay.
        """
        return self._wal.take_droppable(max(0, self.snapshot_index - entries_kept))

    def remove_older(self, segments: Sequence[Path]) -> None:
        """Remove older snapshots, and the segments that `take_droppable` returned.

        This may run in another thread while `write` runs.

        Raises:
            OSError: the disk failed; the next start or snapshot removes the rest.
        """
        self._remove_older_snapshots()
        self._remove(segments)

    def _remove(self, segments: Sequence[Path]) -> None:
        for path in segments:
            # An installation and the removal after a snapshot may both have listed the file.
            with contextlib.suppress(FileNotFoundError):
                self._files.remove(path)
        self._files.sync_directory(self.directory / WAL_NAME)

    def _remove_older_snapshots(self) -> None:
        if self.snapshot is not None:
            place = self.directory / SNAPSHOTS_NAME
            snapshots.remove_older(self._files, place, self.snapshot)

    def drop_keys(self) -> None:
        """Remove the data keys that no file needs.

        Call it in the thread that begins new segments, since a new segment needs the current key.
        """
        snapshot_ids = {self.snapshot.key_id} if self.snapshot else set()
        self._keys.retain_data_keys(self._wal.key_ids | snapshot_ids)

    def close(self) -> None:
        """Close the files and release the lock on the directory.

        Raises:
            OSError: the synced mark could not be updated; the files are closed all the same.
        """
        try:
            self._wal.close()
        finally:
            self._lock.close()

    def _tidy(self) -> None:
        """Remove at the start what an interrupted snapshot has left to be removed."""
        self._remove_older_snapshots()
        # Only this snapshot explains the gap after these segments, so they must be removed before
        # there is another snapshot.
        void = self._wal.take_void()
        if void:
            self._remove(void)
        try:
            self.drop_keys()
        except SwarmError as error:
            # A full disk is no reason to refuse the start; the next snapshot tries again.
            log.warning(
                "data_keys_not_dropped", directory=str(self.directory), error=reason_of(error)
            )


@contextlib.contextmanager
def _as_swarm_error(directory: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise disk_error(directory, error) from error


def _parts(entries: Entries) -> Iterator[Entries]:
    """Split entries into parts that fit into records."""
    data = entries.data
    if sum(map(len, data)) <= RECORD_PART_BYTES:
        yield entries
        return
    start = 0
    size = 0
    for place, item in enumerate(data):
        if size and size + len(item) > RECORD_PART_BYTES:
            yield _part(entries, start, place)
            start, size = place, 0
        size += len(item)
    yield _part(entries, start, len(data))


def _part(entries: Entries, start: int, stop: int) -> Entries:
    first, following = entries.first + start, entries.first + stop
    runs = tuple(run for run in entries.terms if first < run[0] < following)
    changes = tuple(index for index in entries.changes if first <= index < following)
    return Entries(first, entries.data[start:stop], ((first, entries.term(first)), *runs), changes)
