"""`World`, a group of hosts with its faults and repairs, and the end of a run."""

from __future__ import annotations

from raft.core import Core
from tests.sim.raft.checks import Failure
from tests.sim.raft.filedisk import FileDisk
from tests.sim.raft.group import SimulatedGroup
from tests.sim.raft.host import SimulatedHost
from tests.sim.raft.linear import Operation
from tests.sim.raft.network import Weather
from tests.sim.raft.repairs import Repairs
from tests.sim.raft.scenarios import Scenario
from tests.sim.raft.stale import StaleReads


class World(SimulatedGroup):
    """A group under the faults of its scenario; see the module.

    Attributes:
        faults: causes the faults.
    """

    def __init__(
        self,
        seed: int,
        scenario: Scenario,
        core_class: type[Core] = Core,
        disk_class: type[FileDisk] = FileDisk,
        *,
        is_traced: bool = False,
    ) -> None:
        """Build the hosts, and switch the first members on."""
        super().__init__(seed, scenario, core_class, disk_class, is_traced=is_traced)
        self.faults = StaleReads(self)
        self.elected = self.faults.led
        self.operator = Repairs(self)
        for number in range(1, self.voters + 1):
            self.hosts[number].start()

    def settle(self, steps_max: int) -> None:
        """End all faults; then the group must commit a write and have equal states in time."""
        self.faults.heal_all()
        self.clients.stop()
        for host in self.hosts.values():
            host.disk_time = min(host.disk_time, 1.0)
        self.network.weather = Weather()
        deadline = self.now + 60.0 * self.election_time
        write: Operation | None = None
        while self.now < deadline:
            self.run_until(self.now + self.election_time / 2.0, steps_max)
            leaders = self.leaders()
            if not leaders:
                continue
            if write is None or self._is_gone(leaders[0], write):
                write = self.clients.write(leaders[0])
            elif self._is_settled(leaders[0], write):
                self._check_equal(leaders[0])
                return
        raise Failure("no progress", f"60 election time-outs after healing: {self._story()}")

    def _is_gone(self, leader: SimulatedHost, write: Operation) -> bool:
        """Tell whether the last write was refused, or was lost with a former leader."""
        core = leader.core
        assert core is not None
        is_idle = core.log.commit == core.log.last == leader.applied
        is_there = leader.state.get(write.key) == (write.id,)
        return write.id not in self.clients.history or (is_idle and not is_there)

    def _is_settled(self, leader: SimulatedHost, write: Operation) -> bool:
        core = leader.core
        assert core is not None
        return leader.state.get(write.key) == (write.id,) and all(
            self.hosts[member.id].applied == core.log.last for member in core.membership.members
        )

    def _check_equal(self, leader: SimulatedHost) -> None:
        core = leader.core
        assert core is not None
        for member in core.membership.members:
            if self.hosts[member.id].state != leader.state:
                raise Failure("state machines differ", f"members {leader.id} and {member.id}")

    def _story(self) -> str:
        return "; ".join(
            f"{host.id}: {core.role.value} term {core.term} log {core.log.start}-{core.log.last} "
            f"commit {core.log.commit} applied {host.applied}"
            for host in self.hosts.values()
            if (core := host.core) is not None
        )
