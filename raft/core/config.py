"""The settings of a core. Times are in ticks of the caller, sizes in bytes of the entries' data."""

from __future__ import annotations

import msgspec

from raft.core.values import RaftID


class CoreConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of one member.

    Attributes:
        id: the member's number.
        election_ticks: the shortest election time-out (`timeouts.py`). A member that hears from no
            leader for a random time between one and two of these time-outs starts an election; a
            leader that hears from no majority for one of them steps down.
        heartbeat_ticks: the time between two heartbeats.
        has_lease_reads: whether a leader that a majority followed lately serves reads without
            asking the others. This relies on the caller's ticks: if the leader's clock can stand
            still (on a virtual machine that its host pauses), it may serve outdated data.
        entries_bytes_max: the size of the entries in one message; a single entry may be larger.
        entries_max: the number of entries in one message.
        probe_bytes_max: the size of the entries in one message to a peer whose log may differ from
            the leader's.
        under_way_messages_max: how many batches may be sent to a peer before it answers the first.
        under_way_bytes_max: the size of these batches together; the last one may exceed it.
        uncommitted_bytes_max: while more bytes than this wait to be committed, proposals are
            refused.
        apply_bytes_max: the size of the committed entries in one `Ready`; a single entry may be
            larger.
        store_ticks_max: a leader steps down if its disk takes longer to store something; 0 stands
            for `election_ticks`.
        reads_waiting_max: how many reads may wait for a round of heartbeats; others fail at once.
        promotion_lag_entries_max: how many entries a learner may lack when it becomes a voter.
        catch_up_ticks_max: old entries are kept for a peer that is catching up, unless it has made
            no progress for so long.
        extra_ticks_max: how much observed delays may add to the election time-out; 0 for nothing.
    """

    id: RaftID
    election_ticks: int = 10
    heartbeat_ticks: int = 1
    has_lease_reads: bool = False
    entries_bytes_max: int = 1 << 20
    entries_max: int = 4096
    probe_bytes_max: int = 64 << 10
    under_way_messages_max: int = 64
    under_way_bytes_max: int = 4 << 20
    uncommitted_bytes_max: int = 64 << 20
    apply_bytes_max: int = 8 << 20
    store_ticks_max: int = 0
    reads_waiting_max: int = 1 << 16
    promotion_lag_entries_max: int = 500
    catch_up_ticks_max: int = 1800
    extra_ticks_max: int = 0

    @property
    def lease_ticks(self) -> int:
        """How long the lease lasts after the heartbeat that a majority answered was sent.

        The voters help no other candidate for more than `election_ticks - 1` ticks of their own
        clocks. The lease is shorter by a fifth, because the members' clocks may differ by as much.
        """
        return self.election_ticks - 1 - self.election_ticks // 5

    def __post_init__(self) -> None:
        """Refuse settings with which the group could not work."""
        if self.id <= 0:
            raise ValueError(f"a member's number is above 0, not {self.id}")
        if not 0 < self.heartbeat_ticks < self.election_ticks:
            raise ValueError(
                f"heartbeats every {self.heartbeat_ticks} ticks do not hold off elections "
                f"after {self.election_ticks}"
            )
