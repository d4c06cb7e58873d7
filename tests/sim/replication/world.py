"""Nodes, a leader and the network between them, with faults and the promises to check."""

import contextlib
import heapq
import itertools
import math
import random

from msgspec.structs import replace

from manager.access.rights import ADMINISTRATOR
from manager.replication import requests
from manager.replication.observations import needs_extension
from manager.store.volumes.replicated.rows import store_volume
from proto.errors import SwarmError
from proto.objects import NodeState, VolumeOperation
from proto.objects.replication import MOVE, PROMOTE
from proto.volumes.replication.leases import LEADER
from proto.volumes.replication.reports import Heard
from proto.volumes.replication.wire import VolumeChange
from tests.sim.replication.nodes import EMPTY, Node
from tests.unit.replication.conftest import VolumeStory

STEP_SECONDS = 0.25
DOWN_SECONDS = 3.0
RATE_ERROR = 1.02


class BrokenPromiseError(Exception):
    """The simulation has seen what must not happen."""


class Leader:
    """Whichever manager leads. Its clock is the true time."""

    is_on = has_daemon = True
    is_paused = False

    def __init__(self, world, copies):
        self.world, self.has_quorum = world, True
        self.story = VolumeStory(nodes=world.nodes)
        self.story.create("db", copies=str(copies), interval="2s", **{"max-loss": "20s"})
        self.elect()

    @property
    def row(self):
        """The volume."""
        return self.story.find("db")

    def elect(self):
        """Begin a term."""
        self.story.uptime = self.world.now
        self.story.elect()
        self.heard_at = dict.fromkeys(self.world.nodes, self.world.now + DOWN_SECONDS)

    def take_status(self, report, clock, numbered, *, sender):
        """Note a report, and answer its request."""
        if not self.has_quorum:
            return
        seen, now = self.story.seen, self.world.now
        self.heard_at[sender], seen.now = now, now
        seen.heard[sender] = Heard({self.row.id: report} if report else {}, clock, now)
        if numbered is not None:
            number, request = numbered
            seen.get_promise(self.row)
            self.store_extension(request)
            grant = seen.grant_lease([self.row], sender, request)
            self.world.send(LEADER, sender, "take_grant", LEADER, number, grant)

    def store_extension(self, request):
        """Tell the next leader of a long lease."""
        if needs_extension(self.row, request):
            row = replace(self.row, extension_seconds=math.ceil(request.longest))
            self.story.run(lambda tx: store_volume(tx, row))

    def work(self):
        """Mark nodes, decide, and send the row."""
        story, now = self.story, self.world.now
        if not self.has_quorum:
            return
        story.uptime, story.now = now, story.now + STEP_SECONDS
        for name, heard_at in self.heard_at.items():
            state = NodeState.DOWN if now > heard_at + DOWN_SECONDS else NodeState.READY
            if story.view.nodes.get(name).status.state is not state:
                story.set_node(name, state)
        story.reconcile()
        for name in (*self.row.members, *self.row.former):
            self.world.send(LEADER, name, "take_row", self.row, now)

    def move(self, name):
        """Ask for a move, which may be refused."""
        node, key = self.story.view.nodes.get(name), self.world.draw_name()
        with contextlib.suppress(SwarmError):
            self.story.run(lambda tx: requests.request_move(tx, ADMINISTRATOR, "db", node, key))

    def promote(self):
        """Accept any loss, which may be refused."""
        change, key = VolumeChange(name="db", max_loss_seconds=1000.0), self.world.draw_name()
        with contextlib.suppress(SwarmError):
            self.story.run(
                lambda tx: requests.request_promotion(
                    tx, ADMINISTRATOR, change, self.story.seen, key
                )
            )


class World:
    """One run.

    Attributes:
        changes: the kinds of the operations that have changed the owner.
        silent_seconds: for how long no task has answered.
    """

    def __init__(self, seed):
        self.rng, self.now = random.Random(seed), 0.0
        self._numbers = itertools.count()
        self.nodes = {name: Node(self, name) for name in ("n1", "n2", "n3", "n4")}
        self.leader = Leader(self, self.rng.choice((2, 2, 3)))
        self._events, self._arrivals, self._cuts = [], {}, []
        self._content, self._writer, self._epoch = EMPTY, None, 0
        self.changes, self.silent_seconds = [], 0.0

    def draw_name(self):
        """Return a name that is never used twice."""
        return f"x{next(self._numbers)}"

    def later(self, seconds, action):
        """Call a function after some time."""
        heapq.heappush(self._events, (self.now + seconds, next(self._numbers), action))

    def send(self, source, destination, method, *arguments):
        """Deliver a message in order, late, or not at all."""
        if (source, destination) in self._cuts:
            return
        delay = self.rng.uniform(0, 3) if self.rng.random() < 0.01 else 0.0
        at = self._arrivals[source, destination] = max(
            self.now + delay, self._arrivals.get((source, destination), 0)
        )
        receiver = self.nodes.get(destination, self.leader)
        keywords = {"sender": source} if destination == LEADER else {}
        term = self.leader.story.seen

        def deliver():
            if receiver.is_paused:
                self.later(STEP_SECONDS, deliver)
            elif receiver.has_daemon and (destination != LEADER or term is self.leader.story.seen):
                getattr(receiver, method)(*arguments, **keywords)

        self.later(at - self.now, deliver)

    def run(self, seconds):
        """Let time pass."""
        for _ in range(int(seconds / STEP_SECONDS)):
            self.now += STEP_SECONDS
            while self._events and self._events[0][0] <= self.now:
                heapq.heappop(self._events)[2]()
            self.leader.work()
            for node in self.nodes.values():
                if node.has_daemon and not node.is_paused:
                    node.work()
            self._write()

    def _write(self):
        answering = [node for node in self.nodes.values() if node.is_answering]
        self.silent_seconds += 0 if answering else STEP_SECONDS
        for node in answering:
            if node is not self._writer:
                raise BrokenPromiseError(f"two writers: {node.name} answers at {self.now}")
            node.live = self._content = (node.live, self.now)

    def check_start(self, node):
        """Check the content from which an owner begins."""
        if node.live is None:
            raise BrokenPromiseError(f"no copy: {node.name} begins at {self.now}")
        if node.row.epoch < self._epoch:
            return  # It has missed a later row, and `_write` notices if it answers.
        self._epoch = node.row.epoch
        rows = self.leader.story.view.table(VolumeOperation)
        changes = [row for row in rows if row.destination == node.name and row.phase == "starting"]
        operation = max(changes, key=lambda row: row.version, default=None)
        last, lost = self._content[1], []
        while self._content[1] > node.live[1]:
            lost.append(self._content[1])
            self._content = self._content[0]
        self._content, self._writer = node.live, node
        self.changes += [operation.kind] if operation else []
        if lost and (operation is None or operation.kind == MOVE):
            raise BrokenPromiseError(f"loss in a move: {len(lost)} writes at {self.now}")
        if lost and operation.kind == PROMOTE:
            allowed = min(operation.loss_seconds_max or 20.0, operation.loss_seconds)
            is_guessed = operation.loss_seconds_max and node.confirmed[0] != node.boots
            if last - lost[-1] > allowed * RATE_ERROR and not is_guessed:
                raise BrokenPromiseError(f"loss in a promotion: {last - lost[-1]} s, not {allowed}")

    # --- faults ---

    def cut(self, pairs, seconds):
        """Drop the messages from each first to each second for a time."""
        self._cuts += pairs
        self.later(seconds, lambda: [self._cuts.remove(pair) for pair in pairs])

    def lose_quorum(self, seconds):
        """Have no leader for a time, and then a new one."""

        def elect():
            self.leader.has_quorum = True
            self.leader.elect()

        if self.leader.has_quorum:
            self.leader.has_quorum = False
            self.later(seconds, elect)

    def stop_daemon(self, node, seconds):
        """End a daemon for a time."""
        if node.has_daemon:
            node.has_daemon, boots = False, node.boots
            self.later(seconds, lambda: node.is_on and node.boots == boots and node.start_daemon())

    def restart_daemon(self, node, seconds):
        """Restart a daemon in an orderly way."""
        node.announce_restart()
        self.later(2.0, lambda: self.stop_daemon(node, seconds))

    def _cut_power(self, node, seconds):
        if node.is_on:
            node.cut_power()
            self.later(seconds, node.boot)

    def _interrupt_move(self, seconds):
        """Cut the power of a move's source or destination, at any of its steps."""
        source, destination = self.leader.row.owner, self.rng.choice(list(self.nodes))
        node = self.nodes[self.rng.choice((source, destination))]
        self.leader.move(destination)
        self.later(self.rng.uniform(0, 4), lambda: self._cut_power(node, seconds))

    def _pause(self, node, seconds):
        node.is_paused = True
        self.later(seconds, lambda: setattr(node, "is_paused", False))

    def _jump_clocks(self, node):
        node.wall_error += self.rng.uniform(-3600, 3600)
        self.leader.story.now += self.rng.uniform(-30, 30)

    def add_fault(self):
        """Let something happen, most often to the owner or a standby."""
        rng, row, leader = self.rng, self.leader.row, self.leader
        node = self.nodes[
            rng.choice([row.owner, row.owner, *row.members, rng.choice(list(self.nodes))])
        ]
        seconds = rng.choice((1, 5, 15, 40, 90)) * rng.uniform(0.5, 1.5)
        others = [name for name in (LEADER, *self.nodes) if name != node.name]
        some = rng.choice((others, [LEADER], others[1:], rng.sample(others, 2)))
        outward, inward = [(node.name, o) for o in some], [(o, node.name) for o in some]
        rng.choice(
            (
                lambda: self.cut(outward + inward, seconds),
                lambda: self.cut(outward + inward, seconds),
                lambda: self.cut(rng.choice((outward, inward)), seconds),
                lambda: self._cut_power(node, seconds),
                lambda: self._pause(node, seconds),
                lambda: self.stop_daemon(node, seconds / 4),
                lambda: self.restart_daemon(node, seconds),
                lambda: self.lose_quorum(rng.choice((0.5, 0.5, seconds))),
                lambda: self._jump_clocks(node),
                lambda: leader.has_quorum and leader.move(rng.choice(list(self.nodes))),
                lambda: leader.has_quorum and self._interrupt_move(seconds),
                lambda: leader.has_quorum and self._interrupt_move(seconds),
            )
        )()


def run_faults(seed, rounds=6):
    """Run bursts of faults, after each of which the volume has to heal; return the world."""
    world = World(seed)
    world.run(10)
    for _ in range(rounds):
        is_attended = world.rng.random() < 0.5
        for _ in range(world.rng.randint(1, 5)):
            world.add_fault()
            for _ in range(world.rng.choice((1, 2, 4, 8, 30))):
                world.run(0.5)
                if is_attended and world.leader.has_quorum:
                    world.leader.promote()
        _heal(world)
    return world


def _heal(world):
    for _ in range(80):
        world.run(5)
        row = world.leader.row
        is_whole = len(row.members) == row.settings.copies and not row.problems
        if is_whole and world.nodes[row.owner].is_answering and not row.operation_id:
            return
    raise BrokenPromiseError(f"no recovery: {world.leader.row}")
