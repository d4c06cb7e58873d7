"""Rewriting a stream of `btrfs send`. The integration tests give the result to btrfs."""

import struct

import pytest

from proto.errors import RuntimeFailedError
from worker.replication.btrfs.holes import HoleFilter, can_punch

START, END = b"btrfs-stream\0\1\0\0\0", struct.pack("<IHI", 0, 21, 0)


def encode_write(offset, data):
    """Return a command without a checksum."""
    body = struct.pack("<HHcHHQHH", 15, 1, b"f", 18, 8, offset, 19, len(data)) + data
    return struct.pack("<IHI", len(body), 15, 0) + body


def rewrite(stream, size=1 << 20):
    """Filter a stream in pieces of a size."""
    holes = HoleFilter()
    output = [holes.feed(stream[i : i + size]) for i in range(0, len(stream), size)]
    return b"".join(output) + holes.finish()


@pytest.mark.parametrize("size", [1, 7, 5000])
def test_adjacent_zeros_become_one_hole_however_the_stream_is_cut(size):
    """Pieces end anywhere."""
    stream = START + b"".join(encode_write(i * 4096, bytes(4096)) for i in range(3)) + END
    assert rewrite(stream, size) == rewrite(START + encode_write(0, bytes(3 * 4096)) + END)
    assert len(rewrite(stream, size)) < 200


def test_data_and_broken_commands_pass_unchanged():
    """It is for `btrfs receive` to reject them."""
    stream = START + encode_write(0, bytes(4096) + b"x") + encode_write(2**64 - 1, bytes(4096))
    stream += struct.pack("<IHI", 0, 15, 0) + encode_write(0, bytes(4096))[:-1]
    assert rewrite(stream) == stream


@pytest.mark.parametrize("stream", [bytes(20), START + struct.pack("<IHI", 1 << 30, 15, 0)])
def test_unknown_format_and_long_command_are_rejected(stream):
    """Nothing is buffered without a limit."""
    with pytest.raises(RuntimeFailedError):
        rewrite(stream)


def test_old_or_unknown_program_gets_the_zeros():
    """It would leave the former data in place of a hole."""
    versions = ("btrfs-progs v5.16.2", "", "btrfs-progs v6.2", "btrfs-progs v6.14\n+LZO")
    assert list(map(can_punch, versions)) == [False, False, True, True]
