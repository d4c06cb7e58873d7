"""The compression of blobs between nodes, with ISA-L and with zlib."""

import gzip
import io
import random

import pytest

from proto.errors import CorruptError
from worker.images.blobs import encoding

PIECES = [b"text " * 100_000, random.Random(1).randbytes(70_000), b"x", bytes(600_000)]
PLAIN = b"".join(PIECES)


@pytest.fixture(params=sorted({encoding.HAS_ISAL, False}), autouse=True)
def _library(request, monkeypatch):
    monkeypatch.setattr(encoding, "HAS_ISAL", request.param)


class Trickle:
    """A connection that delivers a few bytes at a time."""

    def __init__(self, data, count):
        self._data, self._count = io.BytesIO(data), count

    def read(self, size):
        """Return at most that many."""
        return self._data.read(min(size, self._count))


def decode(data, count=1 << 20):
    """Return the plain content."""
    with encoding.decoding(Trickle(data, count), "it") as plain:
        return b"".join(iter(lambda: plain.read(100_000), b""))


def test_older_nodes_read_compressed_pieces():
    """They have zlib. Random data grows only by the headers."""
    members = [encoding.compress_piece(piece) for piece in PIECES]
    assert gzip.decompress(b"".join(members)) == PLAIN
    assert len(members[0]) < len(PIECES[0]) / 20
    assert len(members[1]) < len(PIECES[1]) + 100


@pytest.mark.parametrize("count", [1, 7, 4096, 1 << 20])
@pytest.mark.parametrize("compress", [encoding.compress_piece, gzip.compress])
def test_pieces_of_any_node_are_decoded_wherever_reads_end(compress, count):
    """Headers and trailers may be split."""
    assert decode(b"".join(map(compress, PIECES)), count) == PLAIN


def test_damage_is_reported_as_a_corrupt_copy():
    """Only that error makes the receiver ask another node."""
    first, second = map(encoding.compress_piece, PIECES[:2])
    flipped = [first[:i] + bytes([first[i] ^ 0xFF]) + first[i + 1 :] for i in (2, 50, -6, -2)]
    for data in (*flipped, first[:-1], first[:50], first + second[:5], first + b"garbage" * 9):
        with pytest.raises(CorruptError):
            decode(data)
