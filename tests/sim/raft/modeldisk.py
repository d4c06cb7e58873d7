"""A member's simulated disk: what is durable, and what a crash leaves of a write under way.

A Ready is written in the order that its docstring prescribes. If the power fails during a sync, any
beginning of what is being synced may be stored.
"""

from __future__ import annotations

import random
from collections.abc import Callable

from raft.core import Entries, HardState, Ready, Snapshot
from tests.sim.raft.linear import KeyState

Content = dict[int, KeyState]


class Disk:
    """The durable state of a member; entries are kept one by one, so that the code stays simple.

    Attributes:
        hard_state: the stored hard state.
        snapshot: the description of the newest snapshot.
        first: the index of the first entry.
        log: for each entry its term, its data, and whether it changes the membership.
    """

    def __init__(self) -> None:
        """Begin with an empty disk."""
        self.hard_state = HardState()
        self.snapshot = Snapshot()
        self.first = 1
        self.log: list[tuple[int, bytes, bool]] = []

    def boot(self, hard_state: HardState, entries: Entries) -> None:
        """Store the first hard state and entries of one of the group's first members."""
        self.hard_state = hard_state
        self.append(entries, len(entries.data))

    def open(self) -> Content | None:
        """Read the disk at the start of the machine.

        Returns:
            The content of the snapshot; None if only the simulator has it.

        Raises:
            CorruptError: the disk is damaged.
        """
        return None

    def take(self, other: Disk) -> None:
        """Copy the state of another disk."""
        self.hard_state = other.hard_state
        self.snapshot = other.snapshot
        self.first = other.first
        self.log = list(other.log)

    def lose_power(self) -> None:
        """Drop what is not durable; this disk never keeps anything else."""

    def rot(self) -> str:
        """Damage stored bytes of the log or a snapshot; return where, or "" if there are none."""
        return ""

    @property
    def last(self) -> int:
        """The index of the last entry."""
        return self.first + len(self.log) - 1

    def holds(self, index: int, term: int) -> bool:
        """Tell whether an entry is durable, in the log or in a snapshot."""
        if index <= self.snapshot.index:
            return True
        return self.first <= index <= self.last and self.log[index - self.first][0] == term

    def store(self, ready: Ready) -> None:
        """Store a whole Ready."""
        if ready.snapshot is not None:
            self._install(ready.snapshot)
        if ready.hard_state is not None:
            self.hard_state = ready.hard_state
        if ready.entries is not None:
            self.append(ready.entries, len(ready.entries.data))

    def tear(self, ready: Ready, rng: random.Random) -> None:
        """Store a random beginning of a Ready, as a crash during the sync may leave it."""
        steps: list[Callable[[], None]] = []
        snapshot, hard_state, entries = ready.snapshot, ready.hard_state, ready.entries
        if snapshot is not None:
            steps.append(lambda: self._install(snapshot))
        if hard_state is not None:
            steps.append(lambda: setattr(self, "hard_state", hard_state))
        if entries is not None:
            count = int(rng.random() * (len(entries.data) + 1))
            steps.append(lambda: self.append(entries, count))
        for step in steps[: int(rng.random() * (len(steps) + 1))]:
            step()

    def keep_snapshot(self, snapshot: Snapshot, start: int) -> None:
        """Store a snapshot of this member, and remove the entries up to `start`."""
        self.snapshot = snapshot
        dropped = start + 1 - self.first
        if dropped > 0:
            del self.log[:dropped]
            self.first += dropped

    def entries(self) -> Entries | None:
        """Return the stored entries, with which a core starts."""
        if not self.log:
            return None
        runs: list[tuple[int, int]] = []
        changes: list[int] = []
        for index, (term, _, is_change) in enumerate(self.log, self.first):
            if not runs or runs[-1][1] != term:
                runs.append((index, term))
            if is_change:
                changes.append(index)
        return Entries(self.first, [each[1] for each in self.log], tuple(runs), tuple(changes))

    def _install(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self.first = snapshot.index + 1
        self.log = []

    def append(self, entries: Entries, count: int) -> None:
        """Store the first `count` entries, in place of all that were stored from their index on."""
        assert self.first <= entries.first <= self.last + 1, "a gap in what is to be stored"
        del self.log[entries.first - self.first :]
        for index, data in enumerate(entries.data[:count], entries.first):
            self.log.append((entries.term(index), data, index in entries.changes))
