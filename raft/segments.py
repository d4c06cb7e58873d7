"""Reading and checking the segment files of the write-ahead log when a member starts.

Everything is read and checked once, before anything is applied. If a crash interrupted the writing
of the last record (`format.is_torn_tail`), that record is removed. Anything else that is wrong
raises a `CorruptError`: damaged bytes, a missing segment or entry, or less than what had been
synced. `raft.wal` appends to the log, and makes durable what was read here.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from pathlib import Path

import structlog

from disk.files import Files
from proto.errors import CorruptError
from raft import format as layout
from raft.keys import KeyRing

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

SEGMENT_SUFFIX = ".wal"
SYNCED_NAME = "synced"
_TAIL_BYTES_MAX = layout.RECORD_BYTES_MAX + layout.RECORD_HEADER_BYTES

Visit = Callable[[int, layout.Batch], None]
"""Called for each record, with the first index of its segment and the record itself."""


class SegmentFile:
    """What is known of one segment file.

    Attributes:
        path: the file's path.
        header: the file's header.
        end: the offset after the last valid record.
        last_index: the last entry in the segment, or the entry before it if it has none.
        records: the number of records in the segment, which is the number of the next record.
    """

    def __init__(self, path: Path, header: layout.FileHeader) -> None:
        """Begin without records."""
        self.path = path
        self.header = header
        self.end = layout.FILE_HEADER_BYTES
        self.last_index = header.index - 1
        self.records = 0


def segment_path(directory: Path, number: int) -> Path:
    """Return the path of the segment with a number."""
    return directory / f"{number:016x}{SEGMENT_SUFFIX}"


def read_segment_header(files: Files, path: Path) -> layout.FileHeader:
    """Read and check the header of a segment.

    Raises:
        CorruptError: the header is damaged, or the file has the name of another segment.
    """
    with files.read(path) as stream:
        data = stream.read(layout.FILE_HEADER_BYTES)
    try:
        header = layout.decode_file_header(data, layout.MAGIC_SEGMENT)
    except layout.DamagedError as error:
        raise CorruptError(str(path), error.offset, error.reason) from error
    if segment_path(path.parent, header.number).name != path.name:
        raise CorruptError(str(path), 0, f"the file has the header of segment {header.number}")
    return header


def data_key(keys: KeyRing, path: Path, key_id: int) -> bytes:
    """Return the data key of a file.

    Raises:
        CorruptError: the key ring does not have it.
    """
    key = keys.data_key(key_id)
    if key is None:
        raise CorruptError(str(path), 0, f"the file's data key {key_id} is not in the key ring")
    return key


def read_batches(files: Files, path: Path, keys: KeyRing) -> Iterator[layout.Batch]:
    """Yield the records of a segment in order.

    Raises:
        CorruptError: the file's header is damaged.
        DamagedError: a record is damaged or incomplete.
    """
    header = read_segment_header(files, path)
    cipher = layout.file_cipher(data_key(keys, path, header.key_id), header)
    with files.read(path) as stream:
        stream.seek(layout.FILE_HEADER_BYTES)
        yield from layout.read_batches(stream, cipher, header.key_id)


def segment_names(files: Files, directory: Path) -> list[str]:
    """Return the names of the segments, oldest first."""
    return [name for name in files.names(directory) if name.endswith(SEGMENT_SUFFIX)]


def read_mark(files: Files, directory: Path) -> layout.Synced | None:
    """Return the synced mark; None if it is missing or damaged."""
    path = directory / SYNCED_NAME
    if not files.exists(path):
        return None
    with files.read(path) as stream:
        synced = layout.decode_synced(stream.read(layout.SYNCED_BYTES + 1))
    if synced is None:
        # The mark only helps to tell damage from a torn record, so the log can be read without it.
        log.warning("synced_mark_damaged", path=str(path))
    return synced


def check_segments(
    files: Files,
    directory: Path,
    keys: KeyRing,
    *,
    snapshot_index: int,
    may_skip: bool,
    visit: Visit,
) -> list[SegmentFile]:
    """Read and check all segments, and cut off a torn record at the end.

    The caller then makes durable what was read and cut.

    Args:
        files: the file system.
        directory: the directory of the segments.
        keys: the open key ring.
        snapshot_index: the newest snapshot's index; entries up to it are not needed.
        may_skip: whether a leader sent that snapshot. Then the log may end before the snapshot's
            index, or continue after it in a new segment.
        visit: called for each record, in order.

    Returns:
        The segments, oldest first.

    Raises:
        CorruptError: a file is damaged or missing.
        OSError: the disk failed.
    """
    synced = read_mark(files, directory)
    paths = [directory / name for name in segment_names(files, directory)]
    segments = [SegmentFile(path, read_segment_header(files, path)) for path in paths]
    segments = _omit_left_over(segments, snapshot_index)
    _check_ends(directory, segments, synced, snapshot_index)
    if not segments:
        return []
    for segment, following in itertools.pairwise(segments):
        try:
            _follow_all(files, keys, segment, visit)
        except layout.DamagedError as error:
            raise CorruptError(str(segment.path), error.offset, error.reason) from error
        is_begun_anew = may_skip and following.header.index == snapshot_index + 1
        if following.header.index != segment.last_index + 1 and not is_begun_anew:
            expected = segment.last_index + 1
            reason = f"the segment starts at entry {following.header.index}, not at {expected}"
            raise CorruptError(str(following.path), 0, reason)
    last = segments[-1]
    mark = synced.offset if synced and synced.number == last.header.number else 0
    _check_last(files, keys, last, mark, visit)
    if last.last_index < snapshot_index and not may_skip:
        reason = f"the entries up to {snapshot_index} are missing, although there is a snapshot"
        raise CorruptError(str(last.path), last.end, reason)
    return segments


def _omit_left_over(segments: list[SegmentFile], snapshot_index: int) -> list[SegmentFile]:
    """Omit the segments before a missing one, if the snapshot replaces all of them and that one.

    Versions up to 0.2 went on to remove later segments after they had failed to remove these.
    """
    for at in range(len(segments) - 1, 0, -1):
        former, header = segments[at - 1].header, segments[at].header
        if header.number != former.number + 1 and header.index <= snapshot_index + 1:
            return segments[at:]
    return segments


def _check_ends(
    directory: Path, segments: list[SegmentFile], synced: layout.Synced | None, snapshot_index: int
) -> None:
    """Check that neither the first nor the last segment is missing."""
    newest = segments[-1].header.number if segments else 0
    if synced is not None and synced.number > newest:
        path = segment_path(directory, synced.number)
        raise CorruptError(str(path), 0, "the segment is missing; it had been synced")
    first = segments[0] if segments else None
    first_index = first.header.index if first else 1
    if first_index > snapshot_index + 1:
        path = first.path if first else directory
        reason = f"the entries {snapshot_index + 1} to {first_index - 1} before it are missing"
        raise CorruptError(str(path), 0, reason)
    if first is None and snapshot_index:
        raise CorruptError(str(directory), 0, "all segments are missing, but there is a snapshot")


def _check_last(files: Files, keys: KeyRing, segment: SegmentFile, mark: int, visit: Visit) -> None:
    """Read and check the last segment, which was synced up to `mark`; cut off a torn record."""
    try:
        _follow_all(files, keys, segment, visit)
    except layout.DamagedError as error:
        if error.is_authentic or not _is_torn(files, segment, mark):
            raise CorruptError(str(segment.path), error.offset, error.reason) from error
        _cut_tail(files, segment, error.reason)
    if segment.end < mark:
        reason = f"the segment had been synced up to byte {mark}, but its end is missing"
        raise CorruptError(str(segment.path), segment.end, reason)


def _follow_all(files: Files, keys: KeyRing, segment: SegmentFile, visit: Visit) -> None:
    """Read the records of a segment up to the first invalid one."""
    for batch in read_batches(files, segment.path, keys):
        _follow(segment, batch)
        visit(segment.header.index, batch)


def _follow(segment: SegmentFile, batch: layout.Batch) -> None:
    """Update a segment for the next record, whose entries must leave no gap."""
    last = segment.last_index
    for step in batch.content.steps:
        if step.entries is None:
            continue
        if step.entries.first > last + 1:
            reason = f"entry {last + 1} is missing"
            raise CorruptError(str(segment.path), batch.offset, reason)
        last = step.entries.last
    segment.last_index = last
    segment.end = batch.end
    segment.records += 1


def _is_torn(files: Files, segment: SegmentFile, mark: int) -> bool:
    with files.read(segment.path) as stream:
        stream.seek(segment.end)
        # Read one byte more than the largest record, to see whether anything follows it.
        tail = stream.read(_TAIL_BYTES_MAX + 1)
    if len(tail) > _TAIL_BYTES_MAX:
        return False
    return layout.is_torn_tail(tail, segment.end, mark, segment.header.key_id)


def _cut_tail(files: Files, segment: SegmentFile, reason: str) -> None:
    log.warning(
        "torn_record_cut",
        path=str(segment.path),
        offset=segment.end,
        last_index=segment.last_index,
        reason=reason,
    )
    file = files.open(segment.path)
    try:
        # `Wal.open` makes this durable, together with the rest of the log.
        file.truncate(segment.end)
    finally:
        file.close()
