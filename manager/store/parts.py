"""Splits a transaction that is too large for one log entry into parts, and joins them. Pure.

The leader proposes the parts one after the other. No manager applies anything before the last part
is committed, so a leader that is lost in between leaves no trace in the state. Parts that are not
followed by the rest are dropped at the next transaction.
"""

from __future__ import annotations

import hashlib

import msgspec

from proto.errors import CorruptError
from proto.levels import check_readable

PART_BYTES = 1024 * 1024
# After the format byte, an ordinary entry is a msgpack array of three, and a part one of four.
_ARRAY_OF_FOUR = b"\x94"


class _Part(msgspec.Struct, frozen=True, array_like=True):
    """A slice of an encoded transaction; `digest` is the SHA-256 of the whole."""

    digest: bytes
    number: int
    count: int
    data: bytes


def split_entry(entry: bytes) -> list[bytes]:
    """Return the parts of an encoded transaction, each with its format byte."""
    digest = hashlib.sha256(entry).digest()
    starts = range(0, len(entry), PART_BYTES)
    return [
        entry[:1]
        + msgspec.msgpack.encode(_Part(digest, number, len(starts), entry[at : at + PART_BYTES]))
        for number, at in enumerate(starts)
    ]


class PartJoiner:
    """Takes the committed entries of a log in order, and returns whole transactions.

    Attributes:
        first_index: the index of the first part that waits for the rest; 0 if none does. A snapshot
            has to be for an earlier index, since it does not contain parts.
    """

    def __init__(self) -> None:
        """Begin without parts."""
        self.first_index = 0
        self._parts: list[_Part] = []

    def clear(self) -> None:
        """Drop the parts that wait."""
        self.first_index = 0
        self._parts = []

    def add(self, index: int, data: bytes) -> bytes | None:
        """Return the transaction that an entry is or completes; None if there is none yet.

        Raises:
            CorruptError: the entry is damaged.
            PreconditionError: this version does not know its feature level.
        """
        if data[1:2] != _ARRAY_OF_FOUR:
            self.clear()
            return data
        check_readable("the cluster's state", data[0])
        try:
            part = msgspec.msgpack.decode(memoryview(data)[1:], type=_Part)
        except msgspec.MsgspecError as error:
            raise CorruptError("log", 0, f"entry {index} cannot be read: {error}") from error
        if part.number == 0:
            self.first_index, self._parts = index, []
        elif part.number != len(self._parts) or part.digest != self._parts[0].digest:
            self.clear()  # The log has refused an earlier part.
            return None
        self._parts.append(part)
        if len(self._parts) < part.count:
            return None
        entry = b"".join(known.data for known in self._parts)
        self.clear()
        return entry
