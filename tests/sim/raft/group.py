"""`SimulatedGroup`, the hosts, the network and the clients of a run, in virtual time.

Events are tuples of a time, a number, a function and its argument, in a heap; one event is one
step. All randomness comes from one generator, and nothing depends on the order of sets or on
hashes, so that a seed always gives the same run. `tests.sim.raft.world` adds faults and repairs.
"""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable
from typing import Any

from raft.core import Core, CoreConfig, Member, Membership, RaftID, Role, Snapshot, bootstrap
from raft.core.messages import Message, TimeoutNow
from tests.sim.raft.checks import Failure, Truth
from tests.sim.raft.clients import Clients
from tests.sim.raft.filedisk import FileDisk
from tests.sim.raft.host import Operator, SimulatedHost
from tests.sim.raft.linear import Operation
from tests.sim.raft.modeldisk import Content, Disk
from tests.sim.raft.network import SimulatedNetwork
from tests.sim.raft.scenarios import Scenario

# The unit of time is a tenth of a tick.
TICK_TIME = 10.0
# How much clocks differ at most in runs with leases; `lease_ticks` allows for a fifth.
CLOCK_DRIFT = 0.1
# How often a transport reports that a message was lost.
_LOSS_REPORTED = 0.3
# How often a machine restarts at once after a power failure.
_BLINKS = 0.2
_TRACE_LINES_MAX = 100_000


class SimulatedGroup:
    """The hosts of a run and everything around them; see the module.

    Attributes:
        rng: the only source of randomness.
        now: the virtual time.
        steps: the number of events so far.
        trace: a line for each event; None if they are not wanted.
        hosts: the hosts by number, also those that are not members yet.
        truth: records and verifies what happens in the whole group.
        voters: the number of members at the start, which are the first hosts.
        elected: called with each new leader.
        operator: damages disks, and replaces members that stop because of it.
    """

    elected: Callable[[SimulatedHost], None]
    operator: Operator

    def __init__(
        self,
        seed: int,
        scenario: Scenario,
        core_class: type[Core] = Core,
        disk_class: type[FileDisk] = FileDisk,
        *,
        is_traced: bool = False,
    ) -> None:
        """Build the hosts, which are switched off."""
        self.rng = random.Random(seed)
        self.random = self.rng.random
        self.scenario = scenario
        self.core_class = core_class
        self.now = 0.0
        self.steps = 0
        self.trace: list[str] | None = [] if is_traced else None
        self._heap: list[tuple[float, int, Callable[[Any], None], Any]] = []
        self._sequence = 0
        self._contents: dict[tuple[int, int], Content] = {(0, 0): {}}
        self.operations: list[Operation] = []
        self.truth = Truth()
        self.network = SimulatedNetwork(self.rng, scenario.weather)
        self.snapshot_every = scenario.snapshot_every
        self.entries_kept = scenario.entries_kept
        self.election_ticks = scenario.election_ticks
        self.election_time = scenario.election_ticks * TICK_TIME
        self.patience = scenario.patience * TICK_TIME
        # Without leases safety does not depend on clocks, so they may stop, jump and run at any
        # speed.
        self.has_leases = self.random() < scenario.leases
        self.clients = Clients(self, scenario.operations, scenario.think_time)
        self.hosts: dict[int, SimulatedHost] = {}
        self.disks: list[Disk] = []
        self.voters = self._build(disk_class)

    def _build(self, disk_class: type[FileDisk]) -> int:
        """Make the hosts; return how many of them are members at the start."""
        scenario = self.scenario
        voters = self.rng.choice(scenario.voters)
        has_files = bool(scenario.rot) or self.random() < scenario.files
        for number in range(1, voters + scenario.spares + 1):
            config = CoreConfig(
                id=RaftID(number),
                election_ticks=scenario.election_ticks,
                has_lease_reads=self.has_leases,
                entries_max=scenario.entries_max,
                under_way_messages_max=scenario.under_way,
                promotion_lag_entries_max=20,
                extra_ticks_max=scenario.extra_ticks_max,
            )
            disk = disk_class(config.id, self.rng, self.content) if has_files else Disk()
            host = SimulatedHost(self, config.id, config, disk, self.draw_tick_time())
            host.base_ticks = scenario.base_ticks * (number % 2)
            # The disks have different speeds; some of them are much slower than others.
            host.disk_time = scenario.disk_time * (0.2 + 1.6 * self.random())
            self.hosts[number] = host
            self.disks.append(host.disk)
        members = tuple(Member(RaftID(number), is_voter=True) for number in range(1, voters + 1))
        for number in range(1, voters + 1):
            self.disks[number - 1].boot(*bootstrap(Membership(members)))
        return voters

    # Events.

    def after(self, delay: float, function: Callable[[Any], None], argument: Any) -> None:
        """Schedule an event after a delay."""
        self._sequence += 1
        heapq.heappush(self._heap, (self.now + delay, self._sequence, function, argument))

    def run_until(self, time: float, steps_max: int) -> None:
        """Process all events up to a time."""
        heap = self._heap
        pop = heapq.heappop
        while heap[0][0] <= time:
            self.now, _, function, argument = pop(heap)
            self.steps += 1
            function(argument)
            if self.steps > steps_max:
                raise Failure("too many steps", f"{self.steps} by time {self.now:.1f}")
        self.now = time

    def send(self, message: Message) -> None:
        """Send a message through the simulated network."""
        host = self.hosts[message.to]
        late = 0.0
        if isinstance(message, TimeoutNow) and self.random() < self.scenario.late_hand_over:
            late = 3.0 * self.election_time * self.random()
        delays = self.network.delays(message.sender, message.to, late)
        if not delays and self.random() < _LOSS_REPORTED:
            self.after(0.0, self.hosts[message.sender].lost_touch, message.to)
        for delay in delays:
            self._sequence += 1
            heapq.heappush(self._heap, (self.now + delay, self._sequence, host.receive, message))

    def keeps(self) -> bool:
        """Draw whether a transport keeps a message for a host that is down."""
        return self.random() < self.scenario.kept

    def draw_tick_time(self, spread: float = CLOCK_DRIFT) -> float:
        """Draw the length of a host's tick."""
        return TICK_TIME * (1.0 + spread * (2.0 * self.random() - 1.0))

    def note(self, *what: object) -> None:
        """Add a line to the trace, if there is one."""
        trace = self.trace
        if trace is not None and len(trace) < _TRACE_LINES_MAX:
            trace.append(f"{self.now:9.1f} " + " ".join(map(str, what)))

    # Snapshots' contents: equal for all, since they are of the same entries.

    def content(self, snapshot: Snapshot) -> Content:
        """Return the content of a snapshot."""
        return self._contents[snapshot.index, snapshot.term]

    def keep_content(self, snapshot: Snapshot, state: Content) -> None:
        """Keep the content of a snapshot, which must be equal on all members."""
        kept = self._contents.setdefault((snapshot.index, snapshot.term), dict(state))
        if kept != state:
            raise Failure("state machines differ", f"snapshots of {snapshot.index}")

    # Hosts.

    def leaders(self) -> list[SimulatedHost]:
        """Return those that think they lead, the newest term first."""
        found = [
            (host.core.term, host)
            for host in self.hosts.values()
            if host.core is not None and host.core.role is Role.LEADER
        ]
        found.sort(key=lambda each: -each[0])
        return [host for _, host in found]

    def up(self) -> list[SimulatedHost]:
        """Return those that are switched on."""
        return [host for host in self.hosts.values() if host.core is not None]

    def choose_host(self) -> SimulatedHost | None:
        """Return one that is up."""
        hosts = self.up()
        return hosts[int(self.random() * len(hosts))] if hosts else None

    def revive_later(self, host: SimulatedHost) -> None:
        """Switch a crashed host on again after a while."""
        is_quick = self.random() < _BLINKS
        time = 2.0 if is_quick else 2.0 * self.election_time
        self.after(time * self.random(), self.revive, host)

    def revive(self, host: SimulatedHost) -> None:
        """Switch a host on, if it is off."""
        if host.core is None:
            self.note("start", host.id)
            host.start()
            host.work()
