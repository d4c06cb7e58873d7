"""Decides which keys of a controller run, and when. Pure.

Invariants:
    - A key never has two runs at once, and the number of runs is bounded.
    - A run starts after each wake-up, unless the key is dropped first.
    - Urgent keys start first, then the key that has been due longest, then the older key.
    - There is a deadline only if a key can start then.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Callable, Collection, Hashable, Mapping
from typing import Final, Literal

from proto.system.backoff import grow_pause
from proto.system.shares import Shares


class Signal(enum.Enum):
    """The results of a run that are not a time."""

    RETRY = enum.auto()
    DONE = enum.auto()


RETRY: Final[Literal[Signal.RETRY]] = Signal.RETRY
"""The run has failed: repeat it after the key's backoff."""
DONE: Final[Literal[Signal.DONE]] = Signal.DONE
"""Forget the key. It starts afresh if it is woken or listed again."""
IDLE: Final = math.inf
"""Keep the key, and run it again only after a wake-up or with another version."""

Result = float | Signal
"""What a reconcile function returns. A number is the seconds until its next run."""

_DROPPED = object()


class _Entry:
    __slots__ = ("backoff_seconds", "due_at", "held_until", "holder", "is_replaced", "version")

    def __init__(self) -> None:
        self.version: object = None
        self.due_at = math.inf
        self.held_until = -math.inf
        self.holder = ""  # Whose share its last run has used.
        self.backoff_seconds = 0.0
        self.is_replaced = False  # The version has changed since the last run started.

    @property
    def start_at(self) -> float:
        return max(self.due_at, self.held_until)


class Schedule[K: Hashable]:
    """The keys of one controller."""

    def __init__(
        self,
        retry_seconds_first: float,
        retry_seconds_max: float,
        *,
        runs_max: float = math.inf,
        urgent_runs: int = 0,
        pause_seconds: float = 0.0,
        find_holder: Callable[[K], str] | None = None,
    ) -> None:
        """Start without keys.

        Args:
            retry_seconds_first: a key's backoff after its first failure, which then doubles.
            retry_seconds_max: the longest backoff.
            runs_max: how many keys run at once.
            urgent_runs: by how many runs urgent keys may exceed that.
            pause_seconds: the least time between two runs of a key with one version.
            find_holder: names whose share of `runs_max` a key uses; one gets at most half.
        """
        self._retry_seconds = retry_seconds_first, retry_seconds_max
        self._runs_max = runs_max
        self._urgent_runs = urgent_runs
        self._pause_seconds = pause_seconds
        self._find_holder = find_holder
        self._shares = Shares(int(runs_max) if find_holder else 0)
        self._entries: dict[K, _Entry] = {}
        self._running: dict[K, _Entry] = {}
        self._urgent: Collection[K] = ()

    def __contains__(self, key: K) -> bool:
        return key in self._entries

    def __len__(self) -> int:
        return len(self._entries)

    def wake(self, key: K, at: float) -> None:
        """Make a key due at a time, or earlier if it is already. Its backoff and pause hold."""
        entry = self._entries.setdefault(key, _Entry())
        entry.due_at = min(entry.due_at, at)
        if entry.version is _DROPPED:
            entry.version = None

    def set_keys(
        self, versions: Mapping[K, object], now: float, urgent: Collection[K] = ()
    ) -> list[K]:
        """Drop all other keys. A new key or version is due now, whatever has failed before.

        Returns:
            The running keys that were dropped, or whose version has changed.
        """
        self._urgent = urgent
        for key in [key for key in self._entries if key not in versions]:
            if entry := self._running.get(key):
                entry.version, entry.is_replaced = _DROPPED, True
            else:
                del self._entries[key]
        for key, version in versions.items():
            if key not in self._entries or self._entries[key].version != version:
                self.wake(key, now)
                entry = self._entries[key]
                entry.version, entry.is_replaced = version, True
                entry.held_until, entry.backoff_seconds = -math.inf, 0.0
        return [key for key, entry in self._running.items() if entry.is_replaced]

    def start_due(self, now: float) -> list[K]:
        """Return the keys to run now. Each counts as running until `finish`."""
        due = [key for key, entry in self._entries.items() if entry.start_at <= now]
        due.sort(key=lambda key: (key not in self._urgent, self._entries[key].start_at))
        started = []
        for key in filter(self._can_start, due):
            entry = self._running[key] = self._entries[key]
            entry.due_at, entry.is_replaced = math.inf, False
            if self._find_holder is not None:
                entry.holder = self._find_holder(key)
                self._shares.take(entry.holder)
            started.append(key)
        return started

    def finish(self, key: K, result: Result, now: float) -> None:
        """Record the end of a run."""
        entry = self._running.pop(key)
        if self._find_holder is not None:
            self._shares.release(entry.holder)
        if entry.version is _DROPPED or (result is DONE and entry.due_at == math.inf):
            del self._entries[key]
            return
        # A key that was woken during its run goes behind those that have waited meanwhile.
        entry.due_at = max(entry.due_at, now)
        if entry.is_replaced:
            return
        if result is RETRY:
            entry.backoff_seconds = grow_pause(entry.backoff_seconds, *self._retry_seconds)
            entry.due_at = now
        else:
            entry.backoff_seconds = 0.0
            if result is not DONE:
                entry.due_at = min(entry.due_at, now + result)
        entry.held_until = now + max(entry.backoff_seconds, self._pause_seconds)

    def find_deadline(self) -> float | None:
        """Return when `start_due` next has a key; None if only another call can cause that."""
        times = (entry.start_at for key, entry in self._entries.items() if self._can_start(key))
        deadline = min(times, default=math.inf)
        return None if deadline == math.inf else deadline

    def _can_start(self, key: K) -> bool:
        limit = self._runs_max + (self._urgent_runs if key in self._urgent else 0)
        if key in self._running or len(self._running) >= limit:
            return False
        return self._find_holder is None or self._shares.has_room(self._find_holder(key))

    def check(self) -> None:
        """Assert the invariants of the state."""
        assert len(self._running) <= self._runs_max + self._urgent_runs
        assert self._running.keys() <= self._entries.keys()
        for key, entry in self._entries.items():
            assert entry.version is not _DROPPED or key in self._running
