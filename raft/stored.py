"""Turning stored records and a snapshot's description into the arguments with which a core starts.

Pure; `raft.storage` reads the files. Invariants:

* the entries of a record replace all earlier ones from their first index on;
* a segment that does not continue the one before it begins the log anew, because a snapshot from a
  leader was installed there;
* the newest record has the newest hard state.
"""

from __future__ import annotations

import msgspec

from proto.errors import CorruptError
from raft import format as layout
from raft.core import (
    NOBODY,
    Entries,
    HardState,
    Membership,
    RaftID,
    Snapshot,
    decode_membership,
)


class About(msgspec.Struct, frozen=True, array_like=True):
    """The description in a snapshot's file.

    Attributes:
        snapshot: the snapshot's index, term and membership.
        is_installed: whether a leader sent the snapshot.
    """

    snapshot: Snapshot
    is_installed: bool


NO_SNAPSHOT = About(Snapshot(), is_installed=False)


_ABOUT_ENCODER = msgspec.msgpack.Encoder()
_ABOUT_DECODER = msgspec.msgpack.Decoder(About)


class StoredLog(msgspec.Struct, frozen=True):
    """The stored state of a member, with which its core starts.

    Attributes:
        member_id: the member's number; `NOBODY` in an empty directory.
        hard_state: the newest hard state.
        snapshot: the description of the newest snapshot; its index is 0 if there is no snapshot.
        entries: the entries of the log; None if there are none.
    """

    member_id: RaftID
    hard_state: HardState
    snapshot: Snapshot
    entries: Entries | None

    @property
    def last_index(self) -> int:
        """The last entry of the log or of the snapshot."""
        return max(self.entries.last if self.entries else 0, self.snapshot.index)

    @property
    def is_empty(self) -> bool:
        """Whether nothing is stored."""
        return self.member_id == NOBODY


class RecordReader:
    """Puts the log together from its records.

    Attributes:
        member_id: the member's number; `NOBODY` before the first record.
        hard_state: the newest hard state.
    """

    def __init__(self) -> None:
        """Begin without records."""
        self.member_id = NOBODY
        self.hard_state = HardState()
        self._first = 1
        self._data: list[bytes] = []
        self._terms: list[tuple[int, int]] = []
        self._changes: list[int] = []

    @property
    def last(self) -> int:
        """The last entry so far."""
        return self._first + len(self._data) - 1

    def visit(self, segment_index: int, batch: layout.Batch) -> None:
        """Add the next record, whose segment begins with the entry `segment_index`."""
        if batch.offset == layout.FILE_HEADER_BYTES and segment_index != self.last + 1:
            self._clear(segment_index)
        self.member_id = batch.content.member_id
        for step in batch.content.steps:
            self.hard_state = step.hard_state
            if step.entries is not None:
                self.add(step.entries)

    def entries(self) -> Entries | None:
        """Return the entries of the log; None if there are none."""
        if not self._data:
            return None
        return Entries(self._first, self._data, tuple(self._terms), tuple(self._changes))

    def _clear(self, first: int) -> None:
        self._first = first
        self._data, self._terms, self._changes = [], [], []

    def add(self, entries: Entries) -> None:
        """Add entries, which replace all earlier ones from their first index on."""
        keep = entries.first - self._first
        if keep <= 0:
            self._clear(entries.first)
        elif keep < len(self._data):
            del self._data[keep:]
            while self._terms and self._terms[-1][0] >= entries.first:
                self._terms.pop()
            while self._changes and self._changes[-1] >= entries.first:
                self._changes.pop()
        self._data += entries.data
        for run in entries.terms:
            if not self._terms or self._terms[-1][1] != run[1]:
                self._terms.append(run)
        self._changes += entries.changes


def encode_about(about: About) -> bytes:
    """Encode the description of a snapshot for its file."""
    return _ABOUT_ENCODER.encode(about)


def describe_snapshot(path: str, about: bytes) -> About:
    """Decode the description in a snapshot's file; `path` names the file in an error.

    Raises:
        CorruptError: a program of another version wrote the file.
    """
    try:
        return _ABOUT_DECODER.decode(about)
    except msgspec.DecodeError as error:
        reason = "the snapshot's metadata has an unknown format"
        raise CorruptError(path, layout.FILE_HEADER_BYTES, reason) from error


def completed(hard_state: HardState, snapshot: Snapshot, entries: Entries | None) -> HardState:
    """Return the hard state, raised to the term and index of the snapshot and the entries.

    The stored term can be older than the snapshot's, after a crash between the installation of the
    snapshot and the next record. The member has not voted in the newer term.
    """
    term = max(hard_state.term, snapshot.term, entries.terms[-1][1] if entries else 0)
    commit = max(hard_state.commit, snapshot.index)
    vote = hard_state.vote if term == hard_state.term else NOBODY
    return HardState(term, vote, commit)


def is_void(snapshot: Snapshot, entries: Entries | None, last: int) -> bool:
    """Tell whether the log does not fit a snapshot from a leader, and has to be begun anew."""
    if last < snapshot.index:
        return True
    if entries is None or snapshot.index < entries.first:
        return False
    return entries.term(snapshot.index) != snapshot.term


def newest_membership(stored: StoredLog) -> Membership:
    """Return the newest stored membership, committed or not."""
    entries = stored.entries
    if entries is None or not entries.changes or entries.changes[-1] <= stored.snapshot.index:
        return stored.snapshot.membership
    return decode_membership(entries.data[entries.changes[-1] - entries.first])
