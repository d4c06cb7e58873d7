"""Managers that serve sessions, and nodes that use them, on the simulated network."""

import asyncio
import contextlib
import random
from unittest import mock

import msgspec

from manager.dispatcher.hosting.host import SessionHost
from manager.dispatcher.loop import Dispatcher
from nodeport import reachability
from nodeport.channel import ChannelLimits
from nodeport.remotes import Remotes
from nodeport.sessions import client, service, uplink
from pki.identity import WORKER_ROLE, CertificateIdentity
from proto.errors import NotLeaderError, RemovedError, UnavailableError
from proto.levels import FEATURE_LEVEL
from proto.networking.networks import NetworkUpdate
from proto.objects import NodeDescription, TaskStatus
from proto.sessions.assignments import AssignmentChanges, CompleteAssignments, StatusUpdate
from proto.sessions.managers import ManagerPeer
from proto.states import TaskState
from proto.system.waiting import closing, until_first
from tests.sim.managers.world import NAMES
from tests.sim.node.loop import PROGRAM, LoopClock
from worker.agent import SESSION_PAUSE_SECONDS_MAX
from worker.backoff import Backoff

from .network import Channel, Network

PEERS = {name: ManagerPeer(name, f"{name}:1") for name in NAMES}
APPLY_SECONDS = (0.002, 0.01, 0.05, 0.4)
"""How long a node takes to apply an update of its networks."""
_ENGINE = msgspec.structs.replace(NodeDescription().engine, feature_level=FEATURE_LEVEL)


class Cluster:
    """The managers of a `World` with their dispatchers, and the workers."""

    def __init__(self, world):
        self.world = world
        self.network = Network(world)
        self.dispatchers = {}
        self.hosts = {}
        self.workers = {}
        self._tasks = []

    @contextlib.contextmanager
    def connected(self):
        """Replace gRPC, certificates and TCP probes by the simulated network."""

        def open_channel(peer, _cluster_id, name, limits=ChannelLimits()):  # noqa: B008 -- frozen
            return Channel(self.network, name, peer, limits)

        def identity_of(context):
            return CertificateIdentity(context.caller, WORKER_ROLE, "c", float("inf"))

        def probe(address):
            name = next(w.name for w in self.workers.values() if w.program == PROGRAM.get())
            return self.network.probe(name, address)

        with (
            mock.patch.object(client, "open_channel", open_channel),
            mock.patch.object(uplink, "open_channel", open_channel),
            mock.patch.object(service, "identity_of", identity_of),
            mock.patch.object(reachability, "_probe", probe),
        ):
            try:
                yield
            finally:
                for worker in self.workers.values():
                    self.world.loop.kill(worker.program)

    def leader(self):
        """Return the manager that leads in the highest term; None if there is none."""
        leaders = [manager for manager in self.world.leaders() if manager.store.term]
        return max(leaders, key=lambda manager: manager.store.term, default=None)

    def view(self):
        """Return the newest committed state that any manager has had."""
        views = (manager.store.view() for manager in self.world.managers.values())
        return max(views, key=lambda view: view.version)

    def leaders_sessions(self):
        """Return the leader's record of each node's session."""
        leader = self.leader()
        machine = leader and self.dispatchers[leader.name].machine
        return dict(machine._of_node) if machine else {}

    def serve(self, name):
        """Start the dispatcher and the host of a running manager, as the daemon does."""
        manager = self.world.managers[name]
        raft, store = manager.node, manager.store
        dispatcher = self.dispatchers[name] = Dispatcher(
            store,
            clock=manager.clock,
            rng=random.Random(f"{self.world.seed}/{manager.program}"),
            managers=lambda: tuple(PEERS.values()),
            own_id=name,
        )
        host = self.hosts[name] = SessionHost(
            store,
            dispatcher,
            own_id=name,
            leader_id=lambda: raft.leader_node_id,
            connect=lambda leader: uplink.open_uplink(PEERS[leader], "c", name),
            clock=manager.clock,
        )
        self.network.services[name] = service.DispatcherService(
            host,
            lambda: raft.leader_node_id and PEERS[raft.leader_node_id].address,
            lambda: len(store.view().nodes),
        )

        async def lead():
            while True:
                if not store.term:
                    await store.role_changed(0)
                with contextlib.suppress(NotLeaderError):
                    await dispatcher.run()

        self._start(manager.program, lambda: until_first(lead(), host.run()))

    def kill(self, name):
        """Kill a manager's daemon."""
        self.world.managers[name].kill(is_power_lost=False)
        self.network.kill(name)

    async def restart(self, name):
        """Start a manager that was killed."""
        await self.world.managers[name].start()
        self.serve(name)

    def add_worker(self, name, checks):
        """Start a worker, whose node must be in the store."""
        worker = self.workers[name] = Worker(self.world, name, checks)
        self._start(worker.program, worker.run)

    def _start(self, program, main):
        task = self.world.loop.start(program, main)
        task.add_done_callback(asyncio.Task.result)  # A failure reaches the loop's handler.
        self._tasks.append(task)


class Worker:
    """An agent without containers around the real `DispatcherClient`.

    Attributes:
        tasks: what it has been assigned.
        serving: the tasks to which it sends clients, by the updates that it has applied.
        has_session: whether it has one.
    """

    def __init__(self, world, name, checks):
        self.name = name
        self.program = world.next_program()
        self.tasks = {}
        self.serving = set()
        self.has_session = False
        self._checks = checks
        self._rng = random.Random(f"{world.seed}/{name}")
        self._clock = LoopClock(world.loop)
        self._description = NodeDescription(hostname=name, engine=_ENGINE)
        self._updates = asyncio.Queue()
        self._acknowledged = {}
        self._has_news = asyncio.Event()
        self._client = client.DispatcherClient(
            name,
            "c",
            lambda: name,
            Remotes(PEERS.values()),
            clock=self._clock,
            rng=self._rng,
            on_session=lambda _info: None,
            describe=lambda: self._description,
        )

    async def run(self):
        """Work until killed."""
        await until_first(self._keep_session(), self._apply_networks(), self._report())

    async def _keep_session(self):
        backoff = Backoff(self._rng, seconds_max=SESSION_PAUSE_SECONDS_MAX)
        while True:
            try:
                await self._client.register(self.name, self._description)
                self.has_session = True
                self._has_news.set()
                async with closing(self._client.assignments(self.name)) as messages:
                    async for message in messages:
                        backoff.reset()
                        self._take(message)
            except RemovedError:
                backoff.slow_down()
            except UnavailableError:
                self._checks.count("sessions lost or refused")
            else:
                self._checks.count("moves")
            self.has_session = False
            await asyncio.sleep(backoff.next_seconds())

    def _take(self, message):
        if isinstance(message, NetworkUpdate):
            self._checks.received(self, [endpoint.id for endpoint in message.endpoints])
            self._updates.put_nowait(message)
            return
        if isinstance(message, CompleteAssignments):
            tasks = {assignment.task.id: assignment.task for assignment in message.assignments}
        else:
            assert isinstance(message, AssignmentChanges)
            tasks = {i: task for i, task in self.tasks.items() if i not in message.removed}
            tasks |= {assignment.task.id: assignment.task for assignment in message.updated}
        self._checks.received(self, tasks)
        self._checks.assigned(self, tasks)
        self.tasks = tasks
        self._has_news.set()

    async def _apply_networks(self):
        while True:
            updates = [await self._updates.get()]
            while not self._updates.empty():
                updates.append(self._updates.get_nowait())
            await asyncio.sleep(self._rng.choice(APPLY_SECONDS))
            for update in updates:
                if update.is_complete or update.removed_networks:
                    self.serving.clear()
                self.serving -= {task_id for _, task_id in update.removed_endpoints}
                self.serving -= {endpoint.id for endpoint in update.endpoints}
                self.serving |= {e.id for e in update.endpoints if e.is_serving}
            with contextlib.suppress(UnavailableError, RemovedError):  # The next session resends.
                await self._client.networks_applied(self.name, updates[-1].version)

    async def _report(self):
        """Report that each task has reached its desired state, until that is acknowledged."""
        while True:
            await self._has_news.wait()
            self._has_news.clear()
            now = self._clock.wall()
            updates = [
                StatusUpdate(task.id, TaskStatus(state=state, timestamp=now))
                for task in self.tasks.values()
                if (state := min(task.desired_state, TaskState.SHUTDOWN))
                > self._acknowledged.get(task.id, TaskState.NEW)
            ]
            if not updates or not self.has_session:
                continue
            try:
                await self._client.update_statuses(self.name, updates)
            except UnavailableError, RemovedError:
                self._has_news.set()
                await asyncio.sleep(0.2)
            else:
                self._acknowledged |= {update.task_id: update.status.state for update in updates}
                self._checks.acknowledged(self, updates)
