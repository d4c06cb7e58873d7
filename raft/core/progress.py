"""A leader's knowledge of one peer: which entries the peer has, and how many it may be sent.

    PROBE --accepted--> REPLICATE --rejected--> PROBE --entries gone--> SNAPSHOT --reported--> PROBE

A peer whose log may differ from the leader's is *probed*: it gets one small batch at a time, until
it accepts one. Afterwards batches are sent without waiting for answers, up to a number of batches
and a sum of bytes, so that large entries do not fill the connection that heartbeats need too. While
a snapshot is being sent, and while a peer is unreachable, the peer gets nothing but heartbeats.

Only an answer to a batch makes room for more. A batch without an answer may be lost or wait for the
peer's slow disk. The leader finds out by an append without entries, and sends no batch again
before the peer has said that it lacks it.
"""

from __future__ import annotations

import enum
from collections import deque

from proto.errors import InvariantViolationError


class Stance(enum.Enum):
    """The way in which a leader sends entries to a peer."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class PeerProgress:
    """The leader's knowledge of one peer; see the module.

    Attributes:
        stance: how entries are sent to the peer at present.
        match: the last entry up to which the peer durably has the leader's log.
        next: the next entry to send.
        heard: the leader's tick at which the peer last answered in this term.
        round: the newest round of heartbeats that the peer answered.
        moved: the leader's tick at which `match` last rose, or a snapshot for the peer began or
            ended.
        commit_sent: the newest commit index that the peer was sent.
        snapshot_index: the index of the snapshot that is being sent; 0 if none is.
        is_voter: whether the peer is a voter.
        is_idle: whether nothing was sent since the peer last answered a heartbeat, so that a batch
            without an answer may be lost.
        is_lost: whether the connection to the peer broke and the peer has not answered since.
    """

    __slots__ = (
        "_bytes",
        "_bytes_max",
        "_is_waiting",
        "_messages_max",
        "_under_way",
        "commit_sent",
        "heard",
        "is_idle",
        "is_lost",
        "is_voter",
        "match",
        "moved",
        "next",
        "round",
        "snapshot_index",
        "stance",
    )

    def __init__(self, following: int, heard: int, messages_max: int, bytes_max: int) -> None:
        """Begin by probing the peer.

        Args:
            following: the entry to send first.
            heard: the leader's present tick.
            messages_max: how many batches may be sent before the first is answered.
            bytes_max: the size of these batches together; the last one may exceed it.
        """
        self.stance = Stance.PROBE
        self.match = 0
        self.next = following
        self.heard = self.moved = heard
        self.round = 0
        self.commit_sent = 0
        self.snapshot_index = 0
        # Whoever tracks the peers sets this right after the construction, from the membership.
        self.is_voter: bool
        self.is_idle = True
        self.is_lost = False
        self._is_waiting = False
        self._under_way: deque[tuple[int, int]] = deque()
        self._bytes = 0
        self._messages_max = messages_max
        self._bytes_max = bytes_max

    @property
    def is_paused(self) -> bool:
        """Whether nothing more may be sent until the peer answers."""
        if self.is_lost:
            return True
        if self.stance is Stance.REPLICATE:
            return len(self._under_way) >= self._messages_max or self._bytes >= self._bytes_max
        return self._is_waiting or self.stance is Stance.SNAPSHOT

    @property
    def bytes_under_way(self) -> int:
        """The size of all batches that were sent and are not answered yet."""
        return self._bytes

    @property
    def reached(self) -> int:
        """The last entry that the peer has, or will have soon, as far as the leader knows."""
        if self.stance is Stance.SNAPSHOT:
            return self.snapshot_index
        return self.match if self.stance is Stance.REPLICATE else self.next - 1

    def answers(self, clock: int) -> None:
        """Note that the peer has answered at a tick of the leader's clock."""
        self.heard = clock
        self.is_lost = False

    def sent(self, last: int, size: int) -> None:
        """Note that a batch of `size` bytes, whose last entry is `last`, was sent."""
        self.is_idle = False
        if self.stance is Stance.REPLICATE:
            self.next = last + 1
            self._under_way.append((last, size))
            self._bytes += size
        else:
            self.wait()

    def accepted(self, index: int) -> bool:
        """The peer has everything up to `index`; return whether that is more than before."""
        under_way = self._under_way
        while under_way and under_way[0][0] <= index:
            self._bytes -= under_way.popleft()[1]
        has_advanced = index > self.match
        if has_advanced:
            self.match = index
            self.moved = self.heard
        self.next = max(self.next, index + 1)
        if self.stance is Stance.PROBE:
            self._to_replicate()
        elif self.stance is Stance.SNAPSHOT and self.match >= self.snapshot_index:
            self.to_probe()
            self._to_replicate()
        return has_advanced

    def rejected(self, index: int, agreement: int) -> bool:
        """Note that the peer rejected a batch; return whether to send it other entries now.

        Args:
            index: the entry before the rejected batch, which the peer does not have.
            agreement: the last index at which both logs may agree.
        """
        if self.stance is Stance.REPLICATE:
            if index <= self.match:
                return False
            self.to_probe()
            self.next = max(self.match, min(index - 1, agreement)) + 1
            return True
        if self.stance is Stance.SNAPSHOT or index != self.next - 1 or index <= self.match:
            # The peer answered an older batch than the last one; or it has lost entries that it had
            # confirmed, and will notice that when it hears that they are committed.
            return False
        self.next = max(self.match, min(index - 1, agreement)) + 1
        self._is_waiting = False
        return True

    def answered(self) -> bool:
        """Note that the peer answered a heartbeat; return whether to ask which entries it has.

        That is due if a batch is not answered although it was sent before the last heartbeat that
        the peer answered: the batch may be lost.
        """
        if not self.is_idle:
            self.is_idle = True
            return False
        if self.stance is Stance.SNAPSHOT:
            return False
        return self._is_waiting or self.match < self.next - 1

    def wait(self) -> None:
        """Send a peer that is probed nothing more until it answers."""
        self._is_waiting = True

    def asked(self) -> None:
        """Note that the peer was asked which entries it has, by an append without entries."""
        self.is_idle = False

    def lost(self) -> None:
        """Note that the connection broke; the peer gets only heartbeats until it answers."""
        if self.stance is Stance.PROBE:
            # `match` is still 0 at a new leader. Going back to it would send a needless snapshot.
            self._is_waiting = False
        else:
            self.to_probe()
        self.is_lost = True

    def to_probe(self) -> None:
        """Probe the peer, beginning after the last entry that it confirmed."""
        self.stance = Stance.PROBE
        self._is_waiting = False
        self._under_way.clear()
        self._bytes = 0
        self.next = self.match + 1
        self.snapshot_index = 0

    def to_snapshot(self, index: int) -> None:
        """Note that the snapshot of the state at `index` is being sent."""
        self.stance = Stance.SNAPSHOT
        self.moved = self.heard
        self.snapshot_index = index
        self._under_way.clear()
        self._bytes = 0

    def snapshot_done(self, *, is_sent: bool) -> None:
        """Note that sending the snapshot has ended; go on when the peer answers.

        Args:
            is_sent: whether the peer received the whole snapshot.
        """
        index = self.snapshot_index
        self.moved = self.heard
        self.to_probe()
        if is_sent:
            self.next = max(self.next, index + 1)
        self._is_waiting = True

    def check(self, last: int) -> None:
        """Verify the invariants; `last` is the last entry of the leader's log."""
        if not self.match < self.next <= last + 1:
            raise InvariantViolationError(
                f"match {self.match}, next {self.next}, last {last}: out of order"
            )
        assert self._bytes == sum(size for _, size in self._under_way)

    def _to_replicate(self) -> None:
        self.stance = Stance.REPLICATE
        self._is_waiting = False
        self.next = self.match + 1
