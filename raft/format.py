"""The encoding of segments, records, snapshots and the synced mark in bytes. Pure.

A *segment* is a file of the log and consists of records; a snapshot's file consists of frames. Each
file starts with a header, which names the algorithm, the version and the data key. The file's own
AES key is derived from the data key, the header and a random salt in it. So the nonces can be a
plain counter, as long as none is used twice in a file: one process writes a file from front to
back, and never writes again where something was cut away (`raft.wal` begins a new file instead).
The counter also binds each record or frame to its position, so that none can be moved, repeated or
left out.

`DESIGN.md` has the layouts. Invariants: everything that is decoded is authentic; a header has its
own checksum, which tells a damaged length from a record that is cut short; in case of doubt
`is_torn_tail` decides that a record is damaged.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator
from typing import BinaryIO

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from raft.core.values import Entries, HardState, RaftID

ALGORITHM_AES_256_GCM = 1
VERSION = 1
MAGIC_SEGMENT = b"SWML"
MAGIC_SNAPSHOT = b"SWMS"
MAGIC_SYNCED = b"SWMW"
SALT_BYTES = 16
TAG_BYTES = 16
KIND_STEPS = 2
FRAME_CHUNK = 1
FRAME_FINAL = 2
FRAME_ABOUT = 3
# The smallest unit that a disk writes as a whole: an interrupted write loses whole sectors.
SECTOR_BYTES = 512
_FRAME_KINDS = frozenset((FRAME_CHUNK, FRAME_FINAL, FRAME_ABOUT))
RECORD_BYTES_MAX = 16 << 20
FRAME_BYTES_MAX = 64 << 20

# magic, algorithm, version, reserved, key id, number or index, first index, salt; then the CRC.
_FILE_HEADER = struct.Struct(">4sBBHIQQ16s")
# algorithm, version, key id, length of the sealed part; then the CRC.
_RECORD_HEADER = struct.Struct(">BBII")
_CRC = struct.Struct(">I")
_NONCE = struct.Struct(">IQ")
_SEQUENCE = struct.Struct(">Q")
_LENGTH = struct.Struct(">I")
# kind, length of the sealed part; then the CRC.
_FRAME_HEADER = struct.Struct(">BI")
_TOTALS = struct.Struct(">QQ")
_SYNCED = struct.Struct(">4sQQ")

FILE_HEADER_BYTES = _FILE_HEADER.size + _CRC.size
RECORD_HEADER_BYTES = _RECORD_HEADER.size + _CRC.size
FRAME_HEADER_BYTES = _FRAME_HEADER.size + _CRC.size
SYNCED_BYTES = _SYNCED.size + _CRC.size
RECORD_OVERHEAD_BYTES = RECORD_HEADER_BYTES + TAG_BYTES


class DamagedError(Exception):
    """Raised for bytes that cannot be decoded; callers add the file and raise a `CorruptError`.

    Attributes:
        offset: the offset in the file at which the damaged part starts.
        reason: the reason as a clause of a sentence.
        is_authentic: whether the bytes are as they were written, but by a program of another
            version.
    """

    def __init__(self, offset: int, reason: str, *, is_authentic: bool = False) -> None:
        """Keep the attributes, and make a message of them."""
        super().__init__(f"byte {offset}: {reason}")
        self.offset = offset
        self.reason = reason
        self.is_authentic = is_authentic


class FileHeader(msgspec.Struct, frozen=True):
    """The header of a segment or of a snapshot's file.

    Attributes:
        magic: the kind of file: `MAGIC_SEGMENT` or `MAGIC_SNAPSHOT`.
        key_id: the ID of the data key in the key ring.
        number: the segment's number, which ascends; 0 for a snapshot.
        index: the first entry of a segment; the last entry that a snapshot contains.
        salt: random bytes, so that no two files have the same key.
    """

    magic: bytes
    key_id: int
    number: int
    index: int
    salt: bytes


class Step(msgspec.Struct, frozen=True, array_like=True):
    """What a member stored for one Ready of its core.

    Attributes:
        hard_state: the hard state at that time.
        entries: entries that replace everything stored from their first index on; None if there
            were none.
    """

    hard_state: HardState
    entries: Entries | None = None


class RecordContent(msgspec.Struct, frozen=True, array_like=True):
    """The content of a record: the steps that a member stored with one sync.

    Attributes:
        member_id: the member's number.
        steps: the steps in their order, at least one.
    """

    member_id: RaftID
    steps: list[Step]


_KIND_STEPS = bytes((KIND_STEPS,))
_CONTENT_ENCODER = msgspec.msgpack.Encoder()
_CONTENT_DECODER = msgspec.msgpack.Decoder(RecordContent)


class Batch(msgspec.Struct, frozen=True):
    """A decoded record.

    Attributes:
        offset: the offset in the file at which the record starts.
        end: the offset at which the record ends.
        content: the record's content.
    """

    offset: int
    end: int
    content: RecordContent


class Synced(msgspec.Struct, frozen=True):
    """The synced mark: a position in the log before which everything is known to be durable.

    Attributes:
        number: the number of the segment.
        offset: the offset in that segment.
    """

    number: int
    offset: int


def _with_crc(body: bytes) -> bytes:
    return body + _CRC.pack(zlib.crc32(body))


def _has_good_crc(data: bytes) -> bool:
    return data[-_CRC.size :] == _CRC.pack(zlib.crc32(data[: -_CRC.size]))


def encode_file_header(header: FileHeader) -> bytes:
    """Encode the header of a file."""
    assert len(header.salt) == SALT_BYTES
    return _with_crc(
        _FILE_HEADER.pack(
            header.magic,
            ALGORITHM_AES_256_GCM,
            VERSION,
            0,
            header.key_id,
            header.number,
            header.index,
            header.salt,
        )
    )


def decode_file_header(data: bytes, magic: bytes) -> FileHeader:
    """Decode the header of a file.

    Raises:
        DamagedError: the bytes are not a header with this `magic`.
    """
    if len(data) < FILE_HEADER_BYTES:
        raise DamagedError(0, "the file is shorter than its header")
    if not _has_good_crc(data):
        raise DamagedError(0, "the file header's checksum does not match")
    found, algorithm, version, _reserved, key_id, number, index, salt = _FILE_HEADER.unpack(
        data[: _FILE_HEADER.size]
    )
    if found != magic:
        raise DamagedError(0, f"the file does not begin with {magic.decode()}")
    if (algorithm, version) != (ALGORITHM_AES_256_GCM, VERSION):
        raise DamagedError(0, f"unknown format {algorithm}.{version}")
    return FileHeader(magic=magic, key_id=key_id, number=number, index=index, salt=salt)


def file_cipher(data_key: bytes, header: FileHeader) -> AESGCM:
    """Return the cipher of one file, whose key depends on every byte of the header."""
    info = b"swarm raft file 1 " + encode_file_header(header)
    return AESGCM(HKDF(algorithm=SHA256(), length=32, salt=header.salt, info=info).derive(data_key))


def pack_content(content: RecordContent) -> bytes:
    """Encode the content of a record, for `encode_record`."""
    return _KIND_STEPS + _CONTENT_ENCODER.encode(content)


def encode_record(cipher: AESGCM, key_id: int, sequence: int, packed: bytes) -> tuple[bytes, bytes]:
    """Encrypt the content of a record.

    Args:
        cipher: the file's cipher.
        key_id: the ID of the file's data key.
        sequence: the number of the record in the file, counted from 0.
        packed: the content as `pack_content` returned it.

    Returns:
        The header and the encrypted part, which follow each other in the file.
    """
    length = len(packed) + TAG_BYTES
    assert length <= RECORD_BYTES_MAX
    header = _with_crc(_RECORD_HEADER.pack(ALGORITHM_AES_256_GCM, VERSION, key_id, length))
    sealed = cipher.encrypt(_NONCE.pack(0, sequence), packed, header + _SEQUENCE.pack(sequence))
    assert len(sealed) == length
    return header, sealed


def _record_length(header: bytes, key_id: int) -> int | None:
    """Return the length of a record's encrypted part, or None if the bytes are no record header."""
    if len(header) < RECORD_HEADER_BYTES or not _has_good_crc(header):
        return None
    algorithm, version, found_key_id, length = _RECORD_HEADER.unpack(header[: _RECORD_HEADER.size])
    if (algorithm, version, found_key_id) != (ALGORITHM_AES_256_GCM, VERSION, key_id):
        return None
    return int(length) if TAG_BYTES <= length <= RECORD_BYTES_MAX else None


def _decode_batch(plain: bytes, offset: int, end: int) -> Batch:
    """Decode an authentic record; if that fails, a program of another version wrote the record."""
    unknown = DamagedError(offset, "unknown record type", is_authentic=True)
    if plain[:1] != _KIND_STEPS:
        raise unknown
    try:
        content = _CONTENT_DECODER.decode(memoryview(plain)[1:])
    except msgspec.DecodeError:
        raise unknown from None
    if not content.steps:
        raise unknown
    return Batch(offset=offset, end=end, content=content)


def read_batches(stream: BinaryIO, cipher: AESGCM, key_id: int) -> Iterator[Batch]:
    """Yield the records of a segment in order; its file header was read already.

    Raises:
        DamagedError: a record is incomplete or not authentic; the records before it are valid.
    """
    offset = FILE_HEADER_BYTES
    sequence = 0
    while header := stream.read(RECORD_HEADER_BYTES):
        if len(header) < RECORD_HEADER_BYTES:
            raise DamagedError(offset, "the file ends in a record's header")
        length = _record_length(header, key_id)
        if length is None:
            raise DamagedError(offset, "a record's header is wrong")
        sealed = stream.read(length)
        if len(sealed) < length:
            raise DamagedError(offset, "the file ends in a record")
        try:
            plain = cipher.decrypt(
                _NONCE.pack(0, sequence), sealed, header + _SEQUENCE.pack(sequence)
            )
        except InvalidTag:
            raise DamagedError(offset, "a record failed authentication") from None
        end = offset + RECORD_HEADER_BYTES + length
        yield _decode_batch(plain, offset, end)
        offset = end
        sequence += 1


def is_torn_tail(tail: bytes, offset: int, synced: int, key_id: int) -> bool:
    """Tell whether an invalid record was torn by a crash; otherwise it is damaged.

    Only the last record can be incomplete after a crash, because the next one is begun only after
    the last is synced. A crash may leave any of the record's sectors; the others are missing or
    read as zeros, since new blocks of a file never show older content. So a record counts as torn
    only if it lies after the synced mark, nothing was written after it, and it is either too short
    or has a sector of zeros. In all other cases the record was complete once, and is damaged.

    Args:
        tail: the segment's content from the invalid record on.
        offset: the offset of that record in the file.
        synced: the offset before which everything is known to have been synced.
        key_id: the ID of the segment's data key.
    """
    if offset < synced:
        return False
    if len(tail) < RECORD_HEADER_BYTES:
        return True
    length = _record_length(tail[:RECORD_HEADER_BYTES], key_id)
    if length is not None:
        end = RECORD_HEADER_BYTES + length
        return len(tail) < end or (len(tail) == end and _has_zero_sector(tail, offset, len(tail)))
    return _has_zero_sector(tail, offset, RECORD_HEADER_BYTES) and not _has_header(tail, key_id)


def _has_zero_sector(tail: bytes, offset: int, until: int) -> bool:
    """Tell whether any sector with one of the first `until` bytes has only zeros in this tail."""
    start = 0
    while start < until:
        stop = start + SECTOR_BYTES - (offset + start) % SECTOR_BYTES
        if not any(tail[start:stop]):
            return True
        start = stop
    return False


def _has_header(tail: bytes, key_id: int) -> bool:
    """Tell whether a record begins at a later position; random bytes look so once in 2**80."""
    mark = _RECORD_HEADER.pack(ALGORITHM_AES_256_GCM, VERSION, key_id, 0)[: -_LENGTH.size]
    place = tail.find(mark)
    while place >= 0:
        if _record_length(tail[place : place + RECORD_HEADER_BYTES], key_id) is not None:
            return True
        place = tail.find(mark, place + 1)
    return False


def encode_about_frame(cipher: AESGCM, about: bytes) -> bytes:
    """Encrypt the description of a snapshot as its first frame, which has the number 0."""
    return _encode_frame(cipher, 0, FRAME_ABOUT, about)


def encode_frame(cipher: AESGCM, sequence: int, chunk: bytes) -> bytes:
    """Encrypt a chunk of a snapshot as the frame with this number; the first chunk has 1."""
    return _encode_frame(cipher, sequence, FRAME_CHUNK, chunk)


def encode_final_frame(cipher: AESGCM, sequence: int, content_bytes: int) -> bytes:
    """Encrypt the last frame of a snapshot: the number of frames before, and the chunks' size."""
    return _encode_frame(cipher, sequence, FRAME_FINAL, _TOTALS.pack(sequence, content_bytes))


def _encode_frame(cipher: AESGCM, sequence: int, kind: int, plain: bytes) -> bytes:
    length = len(plain) + TAG_BYTES
    assert length <= FRAME_BYTES_MAX
    header = _with_crc(_FRAME_HEADER.pack(kind, length))
    nonce = _NONCE.pack(0, sequence)
    return header + cipher.encrypt(nonce, plain, header + _SEQUENCE.pack(sequence))


def _frame_header(header: bytes, offset: int) -> tuple[int, int]:
    """Return the kind of a frame, and the length of its encrypted part."""
    if len(header) < FRAME_HEADER_BYTES:
        raise DamagedError(offset, "the snapshot ends without its final mark")
    kind, length = _FRAME_HEADER.unpack(header[: _FRAME_HEADER.size])
    if not _has_good_crc(header):
        raise DamagedError(offset, "a chunk's header is wrong")
    if kind not in _FRAME_KINDS or not TAG_BYTES <= length <= FRAME_BYTES_MAX:
        raise DamagedError(offset, "unknown chunk type")
    return kind, length


def read_frames(stream: BinaryIO, cipher: AESGCM) -> Iterator[bytes]:
    """Yield the chunks of a snapshot in order; its file header was read already.

    Raises:
        DamagedError: as for `read_all_frames`.
    """
    return (plain for plain, is_about in read_all_frames(stream, cipher) if not is_about)


def read_all_frames(stream: BinaryIO, cipher: AESGCM) -> Iterator[tuple[bytes, bool]]:
    """Yield the frames of a snapshot in order; its file header was read already.

    Yields:
        First the snapshot's description and True, then each chunk and False.

    Raises:
        DamagedError: a frame is not authentic or not at its position, or the last one is missing.
            The frames before it are authentic, but the snapshot is complete only if the iterator
            ends without an error.
    """
    offset = FILE_HEADER_BYTES
    sequence = 0
    content_bytes = 0
    while True:
        header = stream.read(FRAME_HEADER_BYTES)
        kind, length = _frame_header(header, offset)
        sealed = stream.read(length)
        if len(sealed) < length:
            raise DamagedError(offset, "the snapshot ends in a chunk")
        try:
            nonce = _NONCE.pack(0, sequence)
            plain = cipher.decrypt(nonce, sealed, header + _SEQUENCE.pack(sequence))
        except InvalidTag:
            raise DamagedError(offset, "a chunk failed authentication") from None
        offset += FRAME_HEADER_BYTES + length
        if kind == FRAME_FINAL:
            break
        yield plain, kind == FRAME_ABOUT
        sequence += 1
        if kind == FRAME_CHUNK:
            content_bytes += len(plain)
    if plain != _TOTALS.pack(sequence, content_bytes):
        raise DamagedError(offset, "the final mark does not fit the chunks")
    if stream.read(1):
        raise DamagedError(offset, "something follows the final mark")


def encode_synced(synced: Synced) -> bytes:
    """Encode the synced mark as the content of its file."""
    return _with_crc(_SYNCED.pack(MAGIC_SYNCED, synced.number, synced.offset))


def decode_synced(data: bytes) -> Synced | None:
    """Decode a synced mark; return None if it is damaged, which is as if there were none."""
    if len(data) != SYNCED_BYTES or not _has_good_crc(data):
        return None
    magic, number, offset = _SYNCED.unpack(data[: _SYNCED.size])
    return Synced(number=number, offset=offset) if magic == MAGIC_SYNCED else None
