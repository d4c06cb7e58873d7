"""Decides how to keep room for the metadata of a copy's file system. Pure.

btrfs divides its device into chunks, each for data or for metadata, and frees only empty ones.
Once data has taken all the rest, metadata cannot grow, however many files are deleted. A balance
frees a chunk by moving its content into others. That needs room for metadata itself, so an image
that has none left borrows some from the node's disk.

Source: btrfs-balance(8), "ENOSPC".
"""

from __future__ import annotations

import enum

import msgspec

_MIB = 1 << 20
LOAN_BYTES = 32 * _MIB + (64 << 10)
"""Volumes have whole MiB, so the size of an image shows a loan, also after a crash."""
_FIRST_METADATA_BYTES = 8 * _MIB
"""The chunk that mkfs.btrfs creates. The kernel's own reserve takes most of it."""
_WORKING_BYTES = 12 * _MIB
"""With less room for metadata, a balance may fail."""
_DATA_CHUNK_BYTES_MAX, _METADATA_CHUNK_BYTES_MAX = 1024 * _MIB, 256 * _MIB


class Allocation(msgspec.Struct, frozen=True, kw_only=True):
    """The sizes of a file system's chunks. The kernel's reserve counts as used metadata."""

    size_bytes: int
    unallocated_bytes: int
    data_bytes: int
    data_used_bytes: int
    metadata_bytes: int
    metadata_used_bytes: int

    @property
    def usage_percent(self) -> int:
        """A usage that the emptiest data chunk is below."""
        return 100 * self.data_used_bytes // self.data_bytes + 1


class Step(enum.Enum):
    """What to do with a file system."""

    ENLARGE_METADATA = enum.auto()
    COMPACT_DATA = enum.auto()
    BORROW = enum.auto()
    REPAY = enum.auto()


def find_loan(size_bytes: int) -> int:
    """Return how much of an image of this size is borrowed."""
    return LOAN_BYTES if size_bytes % _MIB == LOAN_BYTES % _MIB else 0


def choose_step(found: Allocation, image_bytes: int) -> Step | None:
    """Return the next step; None if there is room for metadata, or none can be gained."""
    loan = find_loan(image_bytes)
    unallocated = found.unallocated_bytes - find_loan(found.size_bytes)
    # A chunk has about a tenth of a small file system.
    data_chunk = min(found.size_bytes // 10, _DATA_CHUNK_BYTES_MAX)
    if unallocated >= min(data_chunk, _METADATA_CHUNK_BYTES_MAX):
        if loan:
            return Step.REPAY
        return Step.ENLARGE_METADATA if found.metadata_bytes <= _FIRST_METADATA_BYTES else None
    # Tasks cannot write to a chunk while it is moved, so more than one has to be free.
    is_urgent = loan or 2 * found.metadata_used_bytes > found.metadata_bytes
    if found.data_bytes - found.data_used_bytes < (1.5 if is_urgent else 3) * data_chunk:
        return Step.REPAY if loan and unallocated > 0 else None
    room = found.metadata_bytes - found.metadata_used_bytes + found.unallocated_bytes
    may_borrow = found.size_bytes % _MIB == 0 and image_bytes - loan == found.size_bytes
    return Step.BORROW if room < _WORKING_BYTES and may_borrow else Step.COMPACT_DATA
