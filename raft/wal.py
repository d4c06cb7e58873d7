"""`Wal`, the write-ahead log: encrypted records, appended to segment files and synced.

The methods block for the disk, so they are called in one thread. Invariants:

* at most one record is being written; it is the last one, and the next is begun after its sync;
* a file is appended to only by the process that created it, and never after a failed write. What
  that write left is cut off durably, and the next record goes to a new segment. Thus no nonce is
  used twice;
* segments are removed only from the front, and the newest stays;
* the synced mark never names more than what is durable, because it is written after the sync has
  returned. It is a small file, which is itself synced only when the log is closed.

When the log is opened, `raft.segments` reads and checks it. Everything that was read is made
durable before any of it is applied.
"""

from __future__ import annotations

from pathlib import Path

import structlog
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from disk.files import Files, OpenFile, write_all
from disk.replace import replace_file
from proto.errors import reason_of
from raft import format as layout
from raft.keys import KeyRing, RandomBytes
from raft.segments import (
    SYNCED_NAME,
    SegmentFile,
    Visit,
    check_segments,
    data_key,
    read_mark,
    segment_names,
    segment_path,
)

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

SEGMENT_BYTES = 64 << 20


class UncertainError(OSError):
    """A write failed, and what it left could not be cut off: its entries may be stored or not."""


class Wal:
    """The open write-ahead log in one directory."""

    def __init__(
        self,
        directory: Path,
        keys: KeyRing,
        *,
        files: Files,
        rng_bytes: RandomBytes,
        segment_bytes: int,
    ) -> None:
        """Keep the arguments; callers use `open`."""
        self._directory = directory
        self._keys = keys
        self._files = files
        self._rng_bytes = rng_bytes
        self._segment_bytes = segment_bytes
        self._segments: list[SegmentFile] = []
        self._file: OpenFile | None = None
        self._cipher: AESGCM | None = None
        self._mark: OpenFile | None = None
        self._is_dirty = False

    @classmethod
    def open(
        cls,
        directory: Path,
        keys: KeyRing,
        *,
        files: Files,
        rng_bytes: RandomBytes,
        snapshot_index: int = 0,
        may_skip: bool = False,
        visit: Visit,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> Wal:
        """Open the log, after reading and checking all segments; see `check_segments`.

        The caller holds the directory's lock.

        Args:
            directory: the directory of the segments, which is created if it is missing.
            keys: the open key ring.
            files: the file system.
            rng_bytes: makes the salts of new files.
            snapshot_index: the newest snapshot's index; entries up to it are not needed.
            may_skip: whether a leader sent that snapshot, so that there may be a gap.
            visit: called for each record, in order.
            segment_bytes: the size of a segment, beyond which a new one is begun.

        Raises:
            CorruptError: a file is damaged or missing.
            OSError: the disk failed.
        """
        wal = cls(directory, keys, files=files, rng_bytes=rng_bytes, segment_bytes=segment_bytes)
        files.make_directory(directory)
        for name in files.names(directory):
            if name.endswith(".tmp"):
                files.remove(directory / name)
        wal._segments = check_segments(
            files,
            directory,
            keys,
            snapshot_index=snapshot_index,
            may_skip=may_skip,
            visit=visit,
        )
        wal._sync_last()
        wal._open_mark()
        return wal

    @property
    def last_index(self) -> int:
        """The last durable entry; 0 in an empty log."""
        return self._segments[-1].last_index if self._segments else 0

    @property
    def key_ids(self) -> set[int]:
        """The IDs of the data keys that the segments need."""
        return {segment.header.key_id for segment in self._segments}

    def append(self, packed: bytes, last_index: int) -> None:
        """Write a record and sync it.

        Args:
            packed: the record's content as `format.pack_content` returned it.
            last_index: the last entry of the log after this record.

        Raises:
            OSError: the disk is full or failed, and the record is not stored.
            UncertainError: the disk failed, and the record may be stored; the next call first tries
                again to cut it off.
        """
        segment, cipher = self._room_for(layout.RECORD_OVERHEAD_BYTES + len(packed))
        header, sealed = layout.encode_record(
            cipher, segment.header.key_id, segment.records, packed
        )
        self._write(segment, header, sealed, last_index)

    def _room_for(self, size: int) -> tuple[SegmentFile, AESGCM]:
        """Return the segment for a record of `size` bytes, and its cipher; begin one if needed."""
        self._cut()
        if self._file is None or self._is_full(size):
            self._start_segment()
        assert self._cipher is not None
        return self._segments[-1], self._cipher

    def _write(self, segment: SegmentFile, header: bytes, sealed: bytes, last_index: int) -> None:
        """Append a record and sync it; after an error try to cut off what was written."""
        file = self._file
        assert file is not None
        try:
            self._is_dirty = True
            write_all(file, [header + sealed])
            file.sync()
        except OSError as error:
            try:
                self._cut()
            except OSError as second:
                raise UncertainError(second.errno, str(second)) from error
            raise
        self._is_dirty = False
        segment.end += len(header) + len(sealed)
        segment.last_index = last_index
        segment.records += 1
        self._note_synced()

    def roll(self) -> None:
        """Begin a new segment with the current data key, unless the last one is new and empty.

        Raises:
            OSError: the disk is full or failed.
        """
        self._cut()
        last = self._segments[-1] if self._segments else None
        is_fresh = (
            last is not None
            and self._file is not None
            and not last.records
            and last.header.key_id == self._keys.current_id
        )
        if not is_fresh:
            self._start_segment()

    def skip_to(self, index: int) -> list[Path]:
        """Begin the log anew after the entry `index`, in a new segment, and give up the older ones.

        Returns:
            The files of the older segments. The caller removes them in this order, once the new
            segment has a record.

        Raises:
            OSError: the disk is full or failed; the log is unchanged, but for an empty new segment
                that may be there.
        """
        self._cut()
        left_over, older = self._list_given_up(), list(self._segments)
        self._start_segment(index)
        del self._segments[: len(older)]
        return left_over + [segment.path for segment in older]

    def take_void(self) -> list[Path]:
        """Give up the segments that a snapshot from a leader made void; return their files.

        Such segments are left if the process stopped while it installed a snapshot from a leader.
        """
        segments = self._segments
        places = range(len(segments) - 1, 0, -1)
        begun_at = next(
            (at for at in places if segments[at].header.index != segments[at - 1].last_index + 1), 0
        )
        self._segments = segments[begun_at:]
        return self._list_given_up()

    def take_droppable(self, index: int) -> list[Path]:
        """Give up the segments without entries after `index`; return their files, oldest first.

        The caller must remove them in this order, so that a crash leaves no gap.

        Raises:
            OSError: the disk failed; the log is unchanged.
        """
        paths = self._list_given_up()
        while len(self._segments) > 1 and self._segments[1].header.index <= index + 1:
            paths.append(self._segments.pop(0).path)
        return paths

    def _list_given_up(self) -> list[Path]:
        """Return the files before the log's first segment, also those whose removal has failed."""
        first = self._segments[0].path.name if self._segments else ""
        names = segment_names(self._files, self._directory)
        return [self._directory / name for name in names if name < first]

    def abandon(self) -> None:
        """Close the files after a fault of the disk; the log is then opened again."""
        if self._mark is not None:
            self._mark.close()
            self._mark = None
        self._close_file()

    def close(self) -> None:
        """Sync the synced mark, and close the files."""
        if self._mark is not None:
            self._mark.sync()
            self._mark.close()
            self._mark = None
        self._close_file()

    def _is_full(self, size: int) -> bool:
        last = self._segments[-1]
        return last.records > 0 and last.end + size > self._segment_bytes

    def _cut(self) -> None:
        """Cut off what a failed write left; that file is not written any more."""
        if self._is_dirty:
            assert self._file is not None
            self._file.truncate(self._segments[-1].end)
            self._file.sync()
            self._is_dirty = False
            self._close_file()

    def _close_file(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None

    def _start_segment(self, after: int | None = None) -> None:
        """Create the next segment durably; by default it continues after the last entry."""
        last = self._segments[-1] if self._segments else None
        if after is None:
            after = last.last_index if last else 0
        header = layout.FileHeader(
            magic=layout.MAGIC_SEGMENT,
            key_id=self._keys.current_id,
            number=last.header.number + 1 if last else 1,
            index=after + 1,
            salt=self._rng_bytes(layout.SALT_BYTES),
        )
        path = segment_path(self._directory, header.number)
        # The former segment is not appended to any more. If creating the new one fails, it may be
        # left empty, and the next attempt replaces it.
        self._close_file()
        replace_file(path, layout.encode_file_header(header), files=self._files)
        self._file = self._files.open(path)
        key = data_key(self._keys, path, header.key_id)
        self._cipher = layout.file_cipher(key, header)
        self._segments.append(SegmentFile(path, header))

    def _sync_last(self) -> None:
        """Make durable what was read: the former process may not have synced its last write.

        Earlier segments were synced before the next one was begun.
        """
        for segment in self._segments[-1:]:
            file = self._files.open(segment.path)
            try:
                file.sync()
            finally:
                file.close()
        self._files.sync_directory(self._directory)

    def _open_mark(self) -> None:
        """Open the file with the synced mark; write it first if it is missing or damaged."""
        path = self._directory / SYNCED_NAME
        try:
            if read_mark(self._files, self._directory) is None:
                replace_file(path, self._encoded_mark(), files=self._files)
            self._mark = self._files.open(path)
        except OSError as error:
            log.warning("synced_mark_not_written", path=str(path), error=reason_of(error))

    def _encoded_mark(self) -> bytes:
        last = self._segments[-1] if self._segments else None
        synced = layout.Synced(
            number=last.header.number if last else 0, offset=last.end if last else 0
        )
        return layout.encode_synced(synced)

    def _note_synced(self) -> None:
        if self._mark is None:
            return
        try:
            self._mark.write_at(0, self._encoded_mark())
        except OSError as error:
            # An older mark is still true; it only helps less to tell damage from a torn record.
            log.warning(
                "synced_mark_not_written", path=str(self._directory), error=reason_of(error)
            )
            self._mark.close()
            self._mark = None
