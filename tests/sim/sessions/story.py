"""One seeded story: a user changes tasks while links and managers fail; then all is healed."""

import asyncio
import contextlib
import itertools
import random

import msgspec

from proto.errors import SwarmError, UnavailableError
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    Network,
    NetworkAddresses,
    NetworkSpec,
    Node,
    ServiceSpec,
    ServiceSpecVersion,
    Task,
    TaskStatus,
)
from proto.states import TaskState
from tests.sim.managers.world import NAMES, KilledError, play

from .checks import Checks
from .cluster import Cluster

replace = msgspec.structs.replace

SMALL, LARGE = 5, 36
"""Numbers of nodes; above 32 the leader sends nodes to the followers."""
ROUNDS = 5
FAULT_SECONDS = (0.3, 1.5, 2.5, 4.0, 7.0, 12.0)
HEALED_SECONDS = (0.0, 0.5, 3.0)
SETTLE_SECONDS_MAX = 30.0
SAMPLE_SECONDS = 0.25
STEP_SECONDS_MAX = 0.5


class Story:
    """The user and the faults; tests with a script of their own call its steps."""

    def __init__(self, world, node_count):
        self.world = world
        self.cluster = Cluster(world)
        self.network = self.cluster.network
        self.checks = Checks(self.cluster)
        self.rng = random.Random(f"{world.seed}/story")
        self.nodes = [f"n{number}" for number in range(node_count)]
        self.is_user_active = True
        self.trace = []
        self._created = []
        self._numbers = itertools.count(1)

    async def run(self, script):
        """Start the cluster, run a script, heal all, and wait until the cluster has settled."""
        with self.cluster.connected():
            await self._start()
            background = [asyncio.create_task(work) for work in (self._sample(), self._use())]
            await script(self)
            await self.heal()
            self.is_user_active = False
            await background[1]
            await self.settle()
            self.checks.finish()
            assert not background[0].done(), background[0].exception()
            background[0].cancel()
        # The programs are killed now, and what they leave unfinished is no failure.
        self.world.loop.set_exception_handler(lambda _loop, _context: None)
        return self

    async def _start(self):
        await self.world.form()

        def create(tx):
            # The wait in an outage would hide it if all nodes were blamed for a manager's fault.
            settings = replace(tx.cluster.spec, labels={"swarm.outage.wait": "0s"})
            tx.update(replace(tx.cluster, feature_level=FEATURE_LEVEL, spec=settings))
            tx.create(Network(id="net", spec=NetworkSpec(is_ingress=True)))  # Every node has it.
            spec = ServiceSpec(name="web")
            tx.create(ServiceSpecVersion(id="web.1", service_id="web", spec_version=1, spec=spec))
            for name in self.nodes:
                tx.create(Node(id=name))
                # It is never stopped, and makes its node a client of the others.
                self._create_task(tx, name, "anchor")

        await self.write(create)
        for name in NAMES:
            self.cluster.serve(name)
        await asyncio.sleep(self.rng.choice((0.0, 1.0, 1.0)))  # The uplinks may be open, or not.
        for name in self.nodes:
            self.cluster.add_worker(name, self.checks)
        await self.settle()

    async def settle(self):
        """Wait until all nodes agree with the store, or for `SETTLE_SECONDS_MAX`."""
        deadline = self.world.loop.time() + SETTLE_SECONDS_MAX
        await asyncio.sleep(1.0)
        while self.checks.divergence() and self.world.loop.time() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(SAMPLE_SECONDS)

    async def _sample(self):
        while True:
            self.checks.sample()
            await asyncio.sleep(SAMPLE_SECONDS)

    # --- the user ---

    async def write(self, change):
        """Run a transaction on the leader; it may fail, or be committed without an answer."""
        leader = self.cluster.leader()
        if leader is not None:
            with contextlib.suppress(UnavailableError, KilledError):
                await leader.call(lambda: leader.store.update(change))

    async def _use(self):
        while self.is_user_active:
            await asyncio.sleep(self.rng.uniform(0, STEP_SECONDS_MAX))
            await self.write(self.change_tasks)

    def _create_task(self, tx, node_id, kind="task"):
        number = next(self._numbers)
        address = f"10.0.{number // 250}.{number % 250 + 1}/16"
        self._created.append(f"{kind}{number}")
        tx.create(
            Task(
                id=self._created[-1],
                service_id="web",
                spec_version=1,
                node_id=node_id,
                desired_state=TaskState.RUNNING,
                status=TaskStatus(state=TaskState.ASSIGNED),
                networks=(NetworkAddresses(network_id="net", addresses=(address,)),),
            )
        )

    def change_tasks(self, tx):
        """Start or stop a task, and delete some that have ended."""
        tasks = sorted((t for t in tx.tasks if t.id.startswith("task")), key=lambda task: task.id)
        wanted = [task for task in tasks if task.desired_state is TaskState.RUNNING]
        for task in tasks:
            if task.status.state.is_terminal and self.rng.random() < 0.3:
                tx.delete(Task, task.id)
        if len(wanted) > self.rng.randrange(8):
            task = self.rng.choice(wanted)
            self.checks.stopping(tx, task)
            tx.update(replace(task, desired_state=TaskState.SHUTDOWN))
        else:
            self._create_task(tx, self.rng.choice([n for n in self.nodes if n in tx.nodes]))

    async def remove_node(self, name=None):
        """Remove a node by force, and create a task of which it must not learn."""
        name = name or self.rng.choice(self.nodes[2:])

        def remove(tx):
            if name in tx.nodes:
                self.checks.removing(name, self._created)
                for task in list(tx.tasks.find("node_id", name)):
                    tx.delete(Task, task.id)
                tx.delete(Node, name)
                self._create_task(tx, self.nodes[0])

        self._note("remove", name)
        await self.write(remove)

    # --- the faults ---

    def _note(self, *words):
        leader = self.cluster.leader()
        self.trace.append(f"{self.world.loop.time():.3f} {words} leader={leader and leader.name}")

    def leader(self):
        """Return the leader's name, or any manager's if there is none."""
        leader = self.cluster.leader()
        return leader.name if leader else self.rng.choice(NAMES)

    def follower(self):
        """Return a follower's name."""
        leader = self.leader()
        return self.rng.choice([name for name in NAMES if name != leader])

    def cut(self, first, second, *, may_be_one_way=True):
        """Cut a link in one direction, the other, or both."""
        both = [(first, second), (second, first)]
        links = self.rng.choice((both, both[:1], both[1:])) if may_be_one_way else both
        self._note("cut", *links)
        for link in links:
            self.network.cut(*link)

    async def cut_nodes(self):
        """Cut some nodes from one manager, two, or all."""
        for name in self.rng.sample(self.nodes, self.rng.randint(1, 3)):
            for manager in self.rng.sample(NAMES, self.rng.choice((1, 1, 2, 2, 3))):
                self.cut(name, manager)

    async def reset_connections(self):
        """Break the connections of a node, or a follower's uplink."""
        name = self.rng.choice((self.follower(), self.rng.choice(self.nodes)))
        self._note("reset", name)
        self.network.reset(name)

    async def cut_follower(self):
        """Cut the link between the leader and one follower."""
        self.cut(self.leader(), self.follower())

    async def isolate_manager(self):
        """Cut a manager from the others; nodes still reach it."""
        name = self.rng.choice((self.leader(), self.follower()))
        for other in NAMES.replace(name, ""):
            self.cut(name, other, may_be_one_way=False)

    async def lag(self):
        """Let a follower's log fall behind or stand still, while its uplink works."""
        link, seconds = (self.leader(), self.follower()), self.rng.choice((0.3, 0.9, 3.0, None))
        self._note("lag", link, seconds)
        if seconds is None:
            self.world.stall(*link)
        else:
            self.world.delays[link] = seconds

    async def delay_uplink(self):
        """Let a follower's state run ahead of its tickets, or its reports be late."""
        link = tuple(self.rng.sample((self.leader(), self.follower()), 2))
        self.network.delays[link] = self.rng.choice((0.2, 0.8))
        self._note("delay", link, self.network.delays[link])

    async def kill_manager(self):
        """Kill a manager's daemon or its whole machine, unless one is down already."""
        if len(self.network.services) < len(NAMES):
            return
        name = self.rng.choice((self.leader(), self.follower()))
        is_silent = self.rng.random() < 0.5
        self._note("power off" if is_silent else "kill", name)
        for other in (*NAMES.replace(name, ""), *self.nodes) if is_silent else ():
            self.network.cut(name, other)
            self.network.cut(other, name)
        self.cluster.kill(name)

    async def hand_over(self):
        """Let the leader pass its leadership on."""
        leader = self.cluster.leader()
        if leader is not None:
            self._note("hand over")
            with contextlib.suppress(SwarmError):  # No follower may be fit for it.
                await leader.call(leader.node.transfer_leadership)

    async def heal(self):
        """Heal all links, and start the managers that were killed."""
        self._note("heal")
        self.network.heal()
        for name in NAMES:
            if name not in self.network.services:
                await self.cluster.restart(name)


FAULTS = (
    *(Story.cut_nodes, Story.cut_nodes, Story.cut_follower, Story.isolate_manager),
    *(Story.lag, Story.lag, Story.delay_uplink, Story.kill_manager, Story.hand_over),
    *(Story.reset_connections, Story.remove_node),
)


async def random_faults(story, rounds=ROUNDS):
    """Run rounds of up to three overlapping faults."""
    rng = story.rng
    for _ in range(rounds):
        for fault in rng.choices(FAULTS, k=rng.randint(1, 3)):
            await fault(story)
            await asyncio.sleep(rng.uniform(0, 2.5))
        await asyncio.sleep(rng.choice(FAULT_SECONDS))
        await story.heal()
        await asyncio.sleep(rng.choice(HEALED_SECONDS))


def run(seed, node_count=SMALL, script=random_faults):
    """Play one story, and return it."""
    return play(seed, lambda world: Story(world, node_count).run(script))
