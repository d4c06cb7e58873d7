"""Faults of processes, which are paused, and of clocks, which stop, jump or change their speed."""

from __future__ import annotations

from tests.sim.raft.group import SimulatedGroup
from tests.sim.raft.host import SimulatedHost

# How often the disturbed clock is the leader's, and the largest factor of its speed.
_LEADER_CLOCK = 0.4
_CLOCK_SPEED_MAX = 4.0


class Interruptions:
    """The layer of faults that concern neither disks nor the network; see the module."""

    def __init__(self, world: SimulatedGroup) -> None:
        """Keep the group on which the faults act."""
        self._world = world

    def _one(self) -> SimulatedHost | None:
        return self._world.choose_host()

    def _leader(self) -> SimulatedHost | None:
        leaders = self._world.leaders()
        return leaders[0] if leaders else None

    def pause_one(self) -> None:
        """Pause the process of a random host for a while."""
        self._pause_host(self._one())

    def pause_leader(self) -> None:
        """Pause the leader's process for a while, so that the others may elect another leader."""
        self._pause_host(self._leader())

    def _pause_host(self, host: SimulatedHost | None) -> None:
        if host is not None:
            host.pause()
            time = 3.0 * self._world.election_time * self._world.random()
            self._world.after(time, self._go_on, host)

    def _go_on(self, host: SimulatedHost) -> None:
        host.go_on()

    def disturb_clock(self) -> None:
        """Change the speed of a host's clock; in runs without leases it may also stop or jump."""
        world = self._world
        host = self._leader() if world.random() < _LEADER_CLOCK else self._one()
        if host is None:
            return
        if world.has_leases:
            host.tick_time = world.draw_tick_time()
            return
        kind = int(world.random() * 3)
        if kind == 0:
            host.tick_time = world.draw_tick_time() * _CLOCK_SPEED_MAX ** (2 * world.random() - 1)
        elif kind == 1:
            host.is_clock_stopped = True
            world.after(4.0 * world.election_time * world.random(), self._set_clock_right, host)
        elif not host.is_paused:
            host.tick(1 + int(world.random() * 3 * world.election_ticks))

    def _set_clock_right(self, host: SimulatedHost) -> None:
        host.is_clock_stopped = False
        host.tick_time = self._world.draw_tick_time()
