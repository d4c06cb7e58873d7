"""Damaged disks, and the simulated operator who replaces the members that stop because of them.

A disk is damaged when its machine loses power, and only if all other voters have everything that
was committed. The member must then either start with its complete state, or refuse to start. In the
second case the operator does what the manual says, and repeats each step until it has succeeded:
remove the member, add a new machine with a new number, and promote it.
"""

from __future__ import annotations

from proto.errors import CorruptError
from raft.core import AddLearner, Change, Core, Promote, RaftID, RemoveMember
from tests.sim.raft.group import SimulatedGroup
from tests.sim.raft.host import SimulatedHost


class Repairs:
    """Damages disks and replaces members; see the module."""

    def __init__(self, world: SimulatedGroup) -> None:
        """Begin without damage; the operator keeps the number of voters as it is at the start."""
        self._world = world
        self._rot = world.scenario.rot
        # The member that has stopped and is being replaced, and the number of the new one.
        self._broken: SimulatedHost | None = None
        self._newcomer = RaftID(0)
        self._voters = world.voters
        self._spares = [RaftID(number) for number in world.hosts if number > world.voters]

    def may_rot(self, host: SimulatedHost) -> bool:
        """Draw whether the disk of a host that loses power is damaged."""
        world = self._world
        if not self._rot or self._broken is not None or not self._spares:
            return False
        if world.random() >= self._rot:
            return False
        leader = next(iter(world.leaders()), None)
        if leader is None or leader.core is None:
            return False
        core = leader.core
        voters = core.membership.voters
        if core.membership_index > core.log.commit or len(voters) < self._voters:
            return False
        # All other voters must have what is committed, since the next disk may be damaged as well.
        index = len(world.truth.terms)
        return host.id in voters and all(
            world.hosts[voter].core is not None
            and world.hosts[voter].disk.holds(index, world.truth.terms[-1])
            for voter in voters
            if voter != host.id
        )

    def rot(self, host: SimulatedHost) -> None:
        """Damage the disk of a host."""
        where = host.disk.rot()
        if where:
            self._world.note("rot", host.id, where)
            self._broken = host

    def started(self, host: SimulatedHost) -> None:
        """Record that a host has started; if its disk was damaged, those bytes were not needed."""
        if host is self._broken:
            self._world.note("unharmed", host.id)
            self._broken = None

    def stopped(self, host: SimulatedHost, error: CorruptError) -> None:
        """Record that a host does not start because its disk is damaged."""
        assert host is self._broken, f"damage without rot: {error}"
        self._world.note("damaged", host.id, error)
        self._newcomer = self._spares.pop(0)
        self._world.after(self._world.election_time, self._operate, host)

    def _operate(self, broken: SimulatedHost) -> None:
        """Do the next step of a replacement, until it is complete."""
        world = self._world
        leader = next(iter(world.leaders()), None)
        if leader is not None and leader.core is not None:
            core = leader.core
            change = self._next_change(core, broken)
            if change is None:
                world.note("replaced", broken.id, self._newcomer)
                self._broken = None
                return
            if core.membership_index <= core.log.commit:
                world.note("change", leader.id, change)
                core.propose_change(change)
                leader.work()
        world.after(world.election_time / 2.0, self._operate, broken)

    def _next_change(self, core: Core, broken: SimulatedHost) -> Change | None:
        membership = core.membership
        if membership.find(broken.id) is not None:
            return RemoveMember(broken.id)
        newcomer = membership.find(self._newcomer)
        if newcomer is None:
            host = self._world.hosts[self._newcomer]
            if host.core is None and not host.incarnation:
                host.start()
            return AddLearner(self._newcomer)
        if not newcomer.is_voter or core.membership_index > core.log.commit:
            return Promote(self._newcomer)
        return None
