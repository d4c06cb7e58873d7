"""The faults from which scenarios choose, and the check that no member deposes a good leader."""

from __future__ import annotations

from collections.abc import Callable

from raft.core import AddLearner, Change, Core, Demote, Promote, RaftID, Readdress, RemoveMember
from tests.sim.raft.checks import Failure
from tests.sim.raft.group import SimulatedGroup
from tests.sim.raft.host import BEFORE, CRASH_POINTS, INSTALLING, REPLACING, SimulatedHost
from tests.sim.raft.interruptions import Interruptions
from tests.sim.raft.scenarios import WILD


class Faults(Interruptions):
    """Causes faults in a group; each public method that a scenario can name is a kind of fault."""

    def __init__(self, world: SimulatedGroup) -> None:
        """Prepare the list from which the scenario's faults are drawn."""
        super().__init__(world)
        self._is_over = False
        self._partner = 0
        # Numbers are never given again, also when the group has forgotten them.
        self._left: set[RaftID] = set()
        self._choice: list[Callable[[], None]] = []
        faults = list(world.scenario.faults)
        if faults and world.random() < world.scenario.wild:
            faults += WILD
        for name, weight in faults:
            self._choice += [getattr(self, name)] * weight

    def start(self) -> None:
        """Begin to cause faults."""
        if self._choice:
            self._world.after(self._pause(), self._next, None)

    def _pause(self) -> float:
        return self._world.scenario.fault_time * (0.3 + 1.4 * self._world.random())

    def _next(self, _: None) -> None:
        if self._is_over:
            return
        world = self._world
        fault = self._choice[int(world.random() * len(self._choice))]
        world.note("fault", fault.__name__)
        fault()
        world.after(self._pause(), self._next, None)

    def heal_all(self) -> None:
        """End all faults."""
        self._is_over = True
        self._world.note("healed")
        self.heal()
        for host in self._world.hosts.values():
            host.crash_point = ""
            host.crashes_left = 0
            host.unstick()
            self._set_clock_right(host)
            host.go_on()
            if host.core is None and host.incarnation:
                host.start()

    # Choices.

    def _isolate(self, host: SimulatedHost | None) -> None:
        if host is not None:
            others = [number for number in self._world.hosts if number != host.id]
            self._world.network.split([host.id], others)

    def _isolate_unless_over(self, host: SimulatedHost) -> None:
        if not self._is_over:
            self._isolate(host)

    # Power.

    def crash_one(self) -> None:
        """Switch a random host off for a while."""
        self._crash(self._one())

    def crash_leader(self) -> None:
        """Switch the leader off for a while."""
        self._crash(self._leader())

    def blink_one(self) -> None:
        """Restart a random host at once, so that it gets messages from before its restart."""
        host = self._one()
        if host is not None:
            host.crash()
            self._world.after(2.0 * self._world.random(), self._world.revive, host)

    def pair_leader(self) -> None:
        """Cut the leader and one other host off from the rest."""
        host = self._leader()
        if host is not None:
            self._pair_off(host)

    def crash_all(self) -> None:
        """Switch all hosts off for a while."""
        for host in self._world.up():
            self._crash(host)

    def _crash(self, host: SimulatedHost | None) -> None:
        if host is not None:
            host.crash()
            self._world.revive_later(host)

    def crash_one_at_sync(self) -> None:
        """Let a random host crash at its next sync."""
        host = self._one()
        if host is not None:
            host.crash_point = CRASH_POINTS[int(self._world.random() * len(CRASH_POINTS))]

    def crash_when_replacing(self) -> None:
        """Let every host crash when it next replaces entries of a former leader."""
        for host in self._world.up():
            host.crash_point = REPLACING

    def crash_when_installing(self) -> None:
        """Let a random host crash when it next installs a snapshot, and again when it retries."""
        host = self._one()
        if host is not None:
            host.crash_point = INSTALLING
            host.crashes_left = 1 + int(self._world.random() * 2)

    def crash_all_at_sync(self) -> None:
        """Switch the leader off, and let the others crash when they next sync, to store a vote."""
        for host in self._world.up():
            host.crash_point = CRASH_POINTS[int(self._world.random() * len(CRASH_POINTS))]
        self._crash(self._leader())

    def crash_leader_and_follower_at_sync(self) -> None:
        """Switch the leader off, and let a follower crash before its next sync, of a vote."""
        leader = self._leader()
        host = self._one()
        if leader is not None and host is not None and host is not leader:
            host.crash_point = BEFORE
            self._crash(leader)

    # Disks.

    def stick_disk(self) -> None:
        """Let the disk of a random host hang, so that no sync ends."""
        host = self._one()
        if host is not None:
            host.is_disk_stuck = True

    def stick_leader_disk(self) -> None:
        """Let the leader's disk hang."""
        host = self._leader()
        if host is not None:
            host.is_disk_stuck = True

    def unstick_disks(self) -> None:
        """Let all disks work again."""
        for host in list(self._world.hosts.values()):
            host.unstick()

    # Links.

    def mute(self) -> None:
        """Drop all messages from one host, often the leader, but none to it."""
        host = self._one_or_leader()
        if host is not None:
            for number in self._world.hosts:
                if number != host.id:
                    self._world.network.cut(host.id, number)

    def deafen(self) -> None:
        """Drop all messages to one host, often the leader, but none from it."""
        host = self._one_or_leader()
        if host is not None:
            for number in self._world.hosts:
                if number != host.id:
                    self._world.network.cut(number, host.id)

    def _one_or_leader(self) -> SimulatedHost | None:
        return self._leader() if self._world.random() < 0.5 else self._one()

    def glimpse(self) -> None:
        """Drop the leader's messages for an election time-out, let one pass, then cut it off."""
        self.heal()
        leader = self._leader()
        if leader is not None:
            world = self._world
            for number in world.hosts:
                if number != leader.id:
                    world.network.cut(leader.id, number)
            world.network.laggard = leader.id
            world.after((0.9 + 0.8 * world.random()) * world.election_time, self._show, leader)

    def _show(self, leader: SimulatedHost) -> None:
        if self._is_over:
            return
        world = self._world
        self.heal()
        others = [number for number in world.hosts if number != leader.id]
        others.pop(int(world.random() * len(others)))
        world.network.split([leader.id], others)
        world.after(2.0 + 8.0 * world.random(), self._isolate_unless_over, leader)

    def split(self) -> None:
        """Cut the connections between two random groups of hosts."""
        some = [number for number in self._world.hosts if self._world.random() < 0.5]
        others = [number for number in self._world.hosts if number not in some]
        self._world.network.split(some, others)

    def isolate_leader(self) -> None:
        """Cut the leader off, and connect the hosts that were cut off before."""
        self.heal()
        self._isolate(self._leader())

    def isolate_leader_after_write(self) -> None:
        """Cut the leader off and write to it; leaders that were cut off before come back."""
        self._isolate_after_write(self._leader())

    def _isolate_after_write(self, host: SimulatedHost | None) -> None:
        self.heal()
        if host is not None and not self._is_over:
            self._isolate(host)
            for _ in range(1 + int(self._world.random() * 3)):
                self._world.clients.write(host)

    def led(self, host: SimulatedHost) -> None:
        """Cause the faults that the scenario has for new leaders."""
        world = self._world
        scenario = world.scenario
        if self._is_over:
            return
        for delay in scenario.doubts:
            world.after(delay, world.clients.doubt, None)
        if scenario.is_changing_first:
            # Cut off before its first message leaves; the change is for few or none to see.
            if world.random() < scenario.fall:
                self.heal()
                self._isolate(host)
            else:
                self._pair_off(host)
            world.after(0.0, self._change_votes, host)
        elif scenario.fall and world.random() < scenario.fall:
            world.after(scenario.fall_time * world.random(), self._isolate_after_write, host)

    def _pair_off(self, host: SimulatedHost) -> None:
        """Cut a host and one random other off from the rest."""
        if self._is_over:
            return
        self.heal()
        others = [number for number in self._world.hosts if number != host.id]
        self._partner = others.pop(int(self._world.random() * len(others)))
        self._world.network.split([host.id, self._partner], others)

    def seesaw(self) -> None:
        """Write to a leader that only one other host can hear, and bring it back after a successor.

        Answers of the other host from the first term arrive late, perhaps in the third term.
        """
        host = self._leader()
        if host is None:
            return
        self._pair_off(host)
        for _ in range(3 + int(self._world.random() * 8)):
            self._world.clients.write(host)
        after = self._world.after
        after(2.6 * self._world.election_time, self._cut_partner, None)
        after(3.6 * self._world.election_time, self._hand_back, host)

    def betray(self) -> None:
        """Cut one follower off from the leader for long, then restart the other without the leader.

        The restarted follower has just heard from the leader, so it must not help the first one.
        """
        self.heal()
        leader = self._leader()
        others = [host for host in self._world.up() if host is not leader]
        if leader is not None and others:
            self._partner = others[0].id
            self._world.network.split([leader.id], [self._partner])
            time = (1.5 + 2.0 * self._world.random()) * self._world.election_time
            self._world.after(time, self._betray, leader)

    def _betray(self, leader: SimulatedHost) -> None:
        if self._is_over:
            return
        self._isolate(leader)
        for host in self._world.up():
            if host is not leader and host.id != self._partner:
                host.crash()
                host.start()
                break

    def _cut_partner(self, _: None) -> None:
        if not self._is_over:
            self.heal()
            self._isolate(self._world.hosts[self._partner])

    def _hand_back(self, former: SimulatedHost) -> None:
        host = None if self._is_over else self._leader()
        if host is not None and host.core is not None:
            host.core.transfer_leader(former.id)
            host.work()

    def lag_leader(self) -> None:
        """Delay many answers to the leader, then cut it off; the answers still arrive."""
        self.heal()
        leader = self._leader()
        if leader is not None:
            self._world.network.laggard = leader.id
            time = 0.8 * self._world.election_time
            self._world.after(time, self._isolate_laggard, leader)

    def _isolate_laggard(self, leader: SimulatedHost) -> None:
        if not self._is_over:
            self.heal()
            self._isolate(leader)

    def isolate_one(self) -> None:
        """Cut a random host off."""
        self._isolate(self._one())

    def cut_one_way(self) -> None:
        """Drop the messages from one host to another, in this direction only."""
        a, b = self._one(), self._one()
        if a is not None and b is not None and a is not b:
            self._world.network.cut(a.id, b.id)

    def heal(self) -> None:
        """Connect all hosts again."""
        self._world.network.heal()

    # Leaders and members.

    def transfer(self) -> None:
        """Let the leader hand leadership over to a random voter."""
        self._transfer()

    def transfer_and_isolate(self) -> None:
        """Let the leader hand leadership over, and cut it off just afterwards."""
        host = self._transfer()
        self.heal()
        world = self._world
        if host is not None:
            world.after(4.0 * world.random(), self._isolate_unless_over, host)

    def _transfer(self) -> SimulatedHost | None:
        host = self._leader()
        if host is None or host.core is None:
            return None
        voters = host.core.membership.voters
        if voters:
            host.core.transfer_leader(voters[int(self._world.random() * len(voters))])
            host.work()
        return host

    def change(self) -> None:
        """Propose a random change of the membership to the leader."""
        self._change(self._leader())

    def change_burst(self) -> None:
        """Propose several changes at once to every host that believes it leads."""
        for host in self._world.leaders():
            for _ in range(3):
                self._change(host)

    def isolate_leader_and_change(self) -> None:
        """Cut the leader off and propose several changes to it; the others elect a successor."""
        self.heal()
        host = self._leader()
        self._isolate(host)
        for _ in range(4):
            self._change(host)

    def _change(self, host: SimulatedHost | None) -> None:
        if host is None or host.core is None:
            return
        change = self._draw_change(host.core)
        if change is None:
            return
        self._world.note("change", host.id, change)
        joining = self._world.hosts[change.member_id]
        if joining.core is None and not joining.incarnation:
            joining.start()
        if isinstance(change, RemoveMember):
            self._left.add(change.member_id)
        host.core.propose_change(change)
        host.work()

    def _change_votes(self, host: SimulatedHost) -> None:
        """Propose to promote or demote a random member."""
        if host.core is None or self._is_over:
            return
        options: list[Change] = [
            Demote(member.id) if member.is_voter else Promote(member.id)
            for member in host.core.membership.members
            if member.id != host.id
        ]
        if options:
            host.core.propose_change(options[int(self._world.random() * len(options))])
            host.work()

    def _draw_change(self, core: Core) -> Change | None:
        world = self._world
        membership = core.membership
        options: list[Change] = []
        for member in membership.members:
            if not member.is_voter:
                options += [Promote(member.id)] * 4
                options.append(RemoveMember(member.id))
            else:
                options += [RemoveMember(member.id), Demote(member.id)]
        for number in world.hosts:
            host_id = RaftID(number)
            if membership.find(host_id) is None and host_id not in self._left:
                options += [AddLearner(host_id)] * 2
        if membership.members:
            options.append(Readdress(membership.members[0].id, f"at-{world.steps}"))
        return options[int(world.random() * len(options))] if len(options) > 0 else None

    # Nobody disturbs.

    def check_disruption(self, steps_max: int) -> None:
        """Verify that neither a removed follower nor one that was cut off deposes the leader."""
        world = self._world
        for turn in range(3):
            world.run_until(world.now + 6.0 * world.election_time, steps_max)
            leader = self._leader()
            if leader is None or leader.core is None:
                raise Failure("no progress", "nobody leads although no fault is left")
            term = leader.core.term
            others = [number for number in world.hosts if number != leader.id]
            follower = world.hosts[others[int(world.random() * len(others))]]
            if turn == 0 and len(others) > 2:
                self._left.add(follower.id)
                leader.core.propose_change(RemoveMember(follower.id))
                leader.work()
            else:
                self._isolate(follower)
            world.run_until(world.now + 5.0 * world.election_time, steps_max)
            self.heal()
            world.run_until(world.now + 5.0 * world.election_time, steps_max)
            core = world.hosts[leader.id].core
            if core is None or not core.is_leader or core.term != term:
                now = [(host.id, host.core.term) for host in world.up() if host.core]
                raise Failure(
                    "disrupted",
                    f"member {leader.id} led term {term} until {follower.id} came back: {now}",
                )
