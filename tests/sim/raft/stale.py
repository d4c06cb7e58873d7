"""Faults after which a member with a bug would serve reads of an outdated state.

In each of them a member is cut off while the others go on, and answers to its earlier messages
arrive late, when there is already newer data to read.
"""

from __future__ import annotations

from raft.core import NOBODY
from tests.sim.raft.faults import Faults
from tests.sim.raft.host import SimulatedHost

# The fraction of answers to the leader that is late; with the others it can go on to lead.
_ANSWERS_LATE = 0.8
# How often one other host is cut off together with the leader, and how often the leader's clock
# stops.
_COMPANIONS = 0.5
_CLOCK_STOPS = 0.75
# If the clock does not stop, it is too slow by this factor.
_SLOWNESS = 4.0
# How many reads a follower begins before its restart, and how many afterwards.
_READS_BEFORE = 4
_READS_AFTER = 8


class StaleReads(Faults):
    """The layer of faults that concern reads; see the module."""

    def lag_slow_leader(self) -> None:
        """Delay answers to the leader, then cut it off and slow its clock down.

        The leader then believes that it still leads, while the others elect another one. Sometimes
        one other host is cut off together with it.
        """
        self.heal()
        leader = self._leader()
        if leader is not None:
            world = self._world
            world.network.laggard = leader.id
            world.network.laggard_late = _ANSWERS_LATE
            time = (0.2 + 0.6 * world.random()) * world.election_time
            world.after(time, self._slow_down, leader)

    def _slow_down(self, leader: SimulatedHost) -> None:
        if self._is_over:
            return
        world = self._world
        if world.random() < _COMPANIONS:
            self._pair_off(leader)
        else:
            self.heal()
            self._isolate(leader)
        if world.random() < _CLOCK_STOPS:
            leader.is_clock_stopped = True
        else:
            leader.tick_time = _SLOWNESS * world.draw_tick_time()
        world.after(
            (3.0 + 2.0 * world.random()) * world.election_time, self._set_clock_right, leader
        )

    def blink_reader(self) -> None:
        """Restart a follower that waits for answers to reads, cut it off, and let it read again.

        The answers from before the restart arrive while it waits for the later ones.
        """
        self.heal()
        leader = self._leader()
        host = self._one()
        if leader is None or host is None or host is leader:
            return
        world = self._world
        world.network.laggard = host.id
        for _ in range(_READS_BEFORE):
            world.clients.doubt_one(host)
        world.after(2.0 + 3.0 * world.random(), self._blink, host)

    def _blink(self, host: SimulatedHost) -> None:
        if self._is_over:
            return
        world = self._world
        host.crash()
        world.after(world.random(), world.revive, host)
        world.after((0.2 + 0.4 * world.random()) * world.election_time, self._cut_reader, host)

    def _cut_reader(self, host: SimulatedHost) -> None:
        if self._is_over:
            return
        self.heal()
        self._isolate(host)
        for turn in range(_READS_AFTER):
            self._world.after(5.0 * turn, self._ask_reader, host)

    def _ask_reader(self, host: SimulatedHost) -> None:
        """Write at the leader, and read at a host that believes it follows a leader."""
        leader = self._leader()
        core = host.core
        if leader is not None and core is not None and core.leader not in (NOBODY, host.id):
            self._world.clients.compare(host, leader)
