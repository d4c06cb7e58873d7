"""Processes for measurements of many nodes: managers without daemons, and simulated workers.

A manager is the real one, with its log on the disk, its node port with TLS, all its loops and the
Engine API. Only the daemon around it is missing, whose firewall would let some 250 connections in
from one address.
A worker is a real agent with a certificate and a connection of its own, many to a process; its
containers are those of `tests.support.simruntime`. It takes several times the CPU time that its
manager does, so for the largest clusters there is `LightAgent`.

    Process      -- a child of the measuring program, which it gives orders as lines of JSON
    manage, act  -- what a child does
"""

import asyncio
import collections
import contextlib
import gc
import json
import os
import random
import resource
import signal
import socket
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

from simlateness import LoopLateness

from disk import jobthread
from manager.store.watch import Resync
from proto.errors import UnavailableError
from proto.ids import container_id_of
from proto.networking.networks import NetworkUpdate
from proto.objects import Node, NodeState, Task, TaskStatus
from proto.sessions.assignments import CompleteAssignments
from proto.states import TaskState
from worker.backoff import Backoff
from worker.execution.reporter import Reporter

READY_MAX = 50
NODES_NICENESS = 3
HOLD_SECONDS = 0.05
IMAGE = "web:1"
SIM_CPUS, SIM_MEMORY_BYTES = 64 * 10**9, 2**38


def sim_id(number):
    return f"sim{number:05}"


def free_port():
    """Return a port that is free, as is the next one: a manager needs both."""
    while True:
        with socket.socket() as first, socket.socket() as second:
            first.bind(("127.0.0.1", 0))
            port = first.getsockname()[1]
            try:
                second.bind(("127.0.0.1", port + 1))
            except OSError:
                continue
            return port


# --- the measuring program ---


class Process:
    """A child that obeys orders, and what it costs."""

    def __init__(self, log, role, *, has_own_share=False, **settings):
        self.directory = Path(settings["directory"])
        script = Path(__file__).resolve()
        with Path(log).open("ab") as lines:
            self.process = subprocess.Popen(
                [sys.executable, str(script), role],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=lines,
                text=True,
                start_new_session=has_own_share,
            )
        group = Path(f"/proc/{self.process.pid}/autogroup")
        if has_own_share and role == "act" and group.exists():
            time.sleep(0.1)  # Linux accepts ten such changes in a second.
            group.write_text(str(NODES_NICENESS))
        self._say(settings)  # They have keys, which everybody could read among the arguments.

    def wait_ready(self):
        """Wait until the child has started."""
        self._hear()

    def ask(self, do, **arguments):
        self._say({"do": do, **arguments})
        return self._hear()

    def _say(self, what):
        self.process.stdin.write(json.dumps(what) + "\n")
        self.process.stdin.flush()

    def _hear(self):
        return json.loads(self.process.stdout.readline())

    def cpu_seconds(self):
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def rss_mib(self):
        for line in Path(f"/proc/{self.process.pid}/status").read_text().splitlines():
            if line.startswith("VmRSS:"):
                return int(line.split()[1]) / 1024
        raise AssertionError("no memory")

    def kill(self):
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()
        self.process.stdin.close()
        self.process.stdout.close()


async def obey(orders):
    """Carry out the orders that come as lines, until there are no more."""
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), sys.stdin
    )
    while line := await reader.readline():
        order = json.loads(line)
        answer = await orders[order.pop("do")](**order)
        print(json.dumps(answer), flush=True)


# --- the manager ---


class MeasuredLoop(asyncio.SelectorEventLoop):
    """Measures turns, and the callbacks in them, in seconds of this thread's processor time.

    Attributes:
        turns: how often the loop has woken up.
        holds: how many callbacks took more than `HOLD_SECONDS`.
        longest_turn: all that was ready at one moment.
        longest: the longest callback, or step of a task, and its name.
    """

    turns = holds = 0
    longest_turn = 0.0
    longest = (0.0, "")

    _read_at = _worked = 0.0

    def worked(self):
        """Return the processor time to a millisecond; a reading is a system call, and costs."""
        now = time.monotonic()
        if now - self._read_at > 0.001:
            self._read_at, self._worked = now, time.thread_time()
        return self._worked

    def _run_once(self):
        begin = self.worked()
        super()._run_once()
        self.turns += 1
        self.longest_turn = max(self.longest_turn, self.worked() - begin)

    def reset(self):
        self.holds = 0
        self.turns, self.longest_turn, self.longest = 0, 0.0, (0.0, "")


def measure_callbacks(loop):
    """Have each callback of the process's loops measured."""
    run = asyncio.Handle._run
    collections_at = []
    gc.callbacks.append(lambda _phase, _info: collections_at.append(time.thread_time()))

    def measured(handle):
        collections_at.clear()
        callback, begin = handle._callback, loop.worked()
        run(handle)
        seconds = loop.worked() - begin
        if seconds > min(loop.longest[0], HOLD_SECONDS):
            task = getattr(callback, "__self__", None)
            if isinstance(task, asyncio.Task):
                callback = task.get_coro()
            name = getattr(callback, "__qualname__", str(callback))
            if isinstance(task, asyncio.Task) and not task.get_name().startswith("Task-"):
                name = task.get_name()
            if sum(collections_at[1::2]) - sum(collections_at[::2]) > seconds / 2:
                name = "the garbage collector"
            loop.longest = max(loop.longest, (seconds, str(name)))
            loop.holds += seconds > HOLD_SECONDS

    asyncio.Handle._run = measured


class ManagerBackend:
    """What the Engine API needs of a daemon for requests about services, tasks and nodes."""

    def __init__(self, manager):
        self.control = lambda: manager.control
        self.watch = manager.store.watch
        self.read_barrier = manager.store.read_barrier

    def facts(self):
        from engine.interfaces.backend import NodeInfo

        return NodeInfo()

    def follow_containers(self, _follower):
        """This node has none."""


class Tally:
    """Counts by the changes of the store, since a count of all tasks would be measured too.

    Attributes:
        running: of each node, how many tasks run there and are meant to.
        down: the workers that are taken for dead.
        failures: how often that has happened.
        failed_at: when it happened first since a `reset`; monotonic, which all processes share.
        unready: the workers that are not Ready, or are out of the load balancers.
        created: how many tasks were created since a `reset`.
    """

    def __init__(self):
        self.running, self.down = collections.Counter(), set()
        self.failures, self.failed_at = 0, None
        self.unready, self.created = set(), 0

    async def follow(self, store):
        async with store.watch(Task, Node) as watch:
            self._begin(watch.view)
            async for events in watch:
                for event in events:
                    if isinstance(event, Resync):
                        self._begin(event.view)
                    else:
                        self._count(event.old, -1)
                        self._count(event.new, 1)
                        self.created += event.old is None and isinstance(event.new, Task)

    def _begin(self, view):
        self.running.clear()
        for row in (*view.tasks, *view.nodes):
            self._count(row, 1)

    def _count(self, row, sign):
        if isinstance(row, Task):
            if row.status.state is row.desired_state is TaskState.RUNNING:
                self.running[row.node_id] += sign
        # Managers are no workers here, so they have no session, and are DOWN after a while.
        elif row is not None and sign > 0 and row.id.startswith("sim"):
            if row.status.state is NodeState.READY and row.absence is None:
                self.unready.discard(row.id)
            else:
                self.unready.add(row.id)
            if row.status.state is not NodeState.DOWN:
                self.down.discard(row.id)
            elif row.id not in self.down:
                self.down.add(row.id)
                self.failures += 1
                self.failed_at = self.failed_at or time.monotonic()


class ManagerHost:
    """A manager and the orders that it obeys."""

    def __init__(self, directory, port):
        from proto.clock import SystemClock

        self.directory = directory
        self.address = f"127.0.0.1:{port}"
        self.clock, self.rng = SystemClock(), random.SystemRandom()

    async def found(self):
        """Create a cluster, whose first node takes no tasks."""
        from node.managers.membership import ManagerMembership, NewCluster
        from proto.objects import ClusterSpec, NodeAvailability, NodeDescription

        new = NewCluster(
            spec=ClusterSpec(),
            availability=NodeAvailability.DRAIN,
            description=NodeDescription(hostname="manager"),
            advertise_addr=self.address,
            default_address_pool=("10.0.0.0/8",),
            subnet_size=24,
            data_path_port=4789,
        )
        membership, founding = await ManagerMembership.create(
            self.directory / "raft", new, clock=self.clock, rng=self.rng
        )
        await self._serve(
            membership,
            founding.cluster_id,
            founding.node_id,
            (founding.certificate_pem, founding.key_pem, founding.roots_pem),
        )

    async def join(self, admitted):
        """Join a cluster with what the leader's `admit` has answered."""
        import msgspec

        from node.managers.membership import ManagerMembership
        from nodeport.admission import Admission
        from proto.sessions.managers import ManagerPeer

        admission = msgspec.convert(admitted["admission"], Admission)
        membership = await ManagerMembership.join(
            self.directory / "raft",
            admission,
            node_id=admitted["node_id"],
            address=admitted["address"],
            clock=self.clock,
            rng=self.rng,
        )
        pems = tuple(text.encode() for text in admitted["pems"])
        peers = [ManagerPeer(member.node_id, member.address) for member in admission.members]
        await self._serve(membership, admitted["cluster_id"], admitted["node_id"], pems, peers)

    async def _serve(self, membership, cluster_id, node_id, pems, peers=()):
        from aiohttp import web

        from engine.server.app import make_app
        from manager.dispatcher.switch import DispatcherSwitch
        from node.managers.manager import Manager
        from node.stored.identity import Identity
        from nodeport.remotes import Remotes
        from pki.credentials import NodeCredentials

        certificate, key, roots = pems
        credentials = NodeCredentials.save_new(
            self.directory / "certificates",
            certificate_pem=certificate,
            key_pem=key,
            roots_pem=roots,
            kek=membership.tls_key,
        )
        identity = Identity(
            node_id=node_id,
            cluster_id=cluster_id,
            role="manager",
            advertise_addr=self.address,
            listen_addr=self.address,
        )
        remotes = Remotes(peers)
        self.manager = Manager(
            membership,
            credentials,
            identity,
            remotes,
            switch=DispatcherSwitch(),
            hurry_renewal=lambda: None,
            follow=lambda: None,
            trust=lambda _roots: None,
            learn=remotes.replace,
            clock=self.clock,
            rng=self.rng,
        )
        await self.manager.start()
        await self.manager.open_node_port()
        self.tally = Tally()
        self._counting = asyncio.create_task(self.tally.follow(self.manager.store))
        app = make_app(ManagerBackend(self.manager))
        runner = web.AppRunner(app, access_log=None, handler_cancellation=True)
        await runner.setup()
        await web.UnixSite(runner, str(self.directory / "api.sock")).start()

    async def admit(self, port):
        """Let another manager in; return what it needs."""
        import msgspec

        from manager.authority.issue import issue_certificate
        from node.managers.membership import node_port_address
        from pki.identity import MANAGER_ROLE
        from proto.access.csr import new_key_and_csr
        from proto.ids import new_id
        from proto.objects import NodeAvailability, NodeRole, NodeSpec

        store = self.manager.store
        cluster, node_id = store.view().cluster, new_id(self.rng)
        spec = NodeSpec(role=NodeRole.MANAGER, availability=NodeAvailability.DRAIN)
        await store.update(lambda tx: tx.create(Node(id=node_id, spec=spec, role=NodeRole.MANAGER)))
        key, csr = new_key_and_csr()
        certificate = issue_certificate(
            cluster.root_ca_certificate_pem,
            cluster.root_ca_key_pem,
            csr,
            node_id=node_id,
            role=MANAGER_ROLE,
            cluster_id=cluster.id,
            expiry_seconds=86_400.0,
            now=time.time(),
        )
        api = f"127.0.0.1:{port}"
        address = node_port_address(api)
        admission = await self.manager.admit(node_id, address, api)
        return {
            "admission": msgspec.to_builtins(admission),
            "node_id": node_id,
            "cluster_id": cluster.id,
            "address": address,
            "pems": [certificate.decode(), key.decode(), cluster.root_ca_certificate_pem],
        }

    async def expect(self, nodes):
        """Create the rows of nodes; return what their agents need."""
        store = self.manager.store
        await store.batch(range(nodes), lambda tx, n: tx.create(Node(id=sim_id(n))))
        cluster = store.view().cluster
        return {
            "cluster_id": cluster.id,
            "certificate": cluster.root_ca_certificate_pem,
            "key": cluster.root_ca_key_pem,
            "managers": [[peer.node_id, peer.address] for peer in self.manager.peers()],
        }

    async def fill(self, model, nodes, replicas, services=0):
        """Store copies of a service, by default one for each node, with tasks that run already."""
        from msgspec.structs import replace

        from proto.ids import new_id
        from proto.objects import ReplicatedMode, ServiceSpecVersion, spec_version_id

        store, rng = self.manager.store, random.Random(0)
        service = store.view().services.get(model)
        version, mode = service.spec_version, ReplicatedMode(replicas=replicas)

        def add(tx, number):
            spec = replace(service.spec, name=f"web{number}", mode=mode)
            owner = {"service_id": tx.create(replace(service, id=new_id(rng), spec=spec)).id}
            row_id = spec_version_id(owner["service_id"], version)
            tx.create(ServiceSpecVersion(id=row_id, spec_version=version, spec=spec, **owner))
            for slot in range(replicas):
                task_id = new_id(rng)
                status = TaskStatus(
                    state=TaskState.RUNNING,
                    timestamp=tx.now,
                    message="running",
                    container_id=container_id_of(task_id),
                    running_at=tx.now,
                )
                task = Task(
                    id=task_id,
                    spec_version=version,
                    slot=slot + 1,
                    node_id=sim_id((number * replicas + slot) % nodes),
                    desired_state=TaskState.RUNNING,
                    status=status,
                    **owner,
                )
                tx.create(task)

        for number in range(services or nodes):
            await store.update(partial(add, number=number))

    async def look(self):
        """Describe the cluster and this process."""
        view, tally = self.manager.store.view(), self.tally
        machine = self.manager.dispatcher.machine
        loop = asyncio.get_running_loop()
        return {
            "is_leader": bool(self.manager.store.term),
            "voters": sum(member.is_voter for member in self.manager.raft.status()),
            "sessions": machine.session_count if machine is not None else 0,
            "term": self.manager.store.term,
            "heartbeat_s": getattr(machine, "heartbeat_seconds", None),  # Not in older commits.
            "unready": len(tally.unready),
            "created": tally.created,
            "down": len(tally.down),
            "failures": tally.failures,
            "failed_at": tally.failed_at,
            "version": view.version,
            "tasks": len(view.tasks),
            "running": tally.running.total() - sum(tally.running[one] for one in tally.down),
            "turns": loop.turns,
            "turn_ms": loop.longest_turn * 1000,
            "hold_ms": loop.longest[0] * 1000,
            "holds": loop.holds,
            "held_by": loop.longest[1],
            "loop_cpu_s": time.thread_time(),
        }

    async def reset(self):
        """Begin to measure anew."""
        asyncio.get_running_loop().reset()
        self.tally.failures, self.tally.failed_at, self.tally.created = 0, None, 0
        return await self.look()


async def manage(directory, port, admitted=None):
    from node.process.logging import configure_logging

    configure_logging(is_debug=False)
    measure_callbacks(asyncio.get_running_loop())
    host = ManagerHost(Path(directory), port)
    await (host.found() if admitted is None else host.join(admitted))
    print("{}", flush=True)
    orders = ("admit", "expect", "fill", "look", "reset")
    await obey({name: getattr(host, name) for name in orders} | {"lateness": LoopLateness().take})


# --- workers ---


class Images:
    """Each node has the image."""

    def __init__(self):
        from proto.ids import ImageID
        from worker.images.api import Image, ImageConfig

        config = ImageConfig(cmd=("/web",))
        self._image = Image(id=ImageID("sha256:web"), repo_tags=(IMAGE,), config=config)

    def resolve(self, _ref):
        return self._image

    def has_repository(self, _ref):
        return True

    async def pull(self, _ref, **_how):
        return self._image


class SameThread:
    """Writes a worker's database at once: hundreds of threads would only wait for Python's lock."""

    def __init__(self, _name, loop):
        self._loop = loop

    def submit(self, job, report):
        job()
        self._loop.call_soon(report, None)

    async def run(self, job):
        return job()


def taking_turns(assignments, turn):
    """Let the nodes of a process begin their work one after another.

    On a machine of its own no node's heartbeats would wait behind the tasks of hundreds of others.
    """

    async def paced(node_id):
        async with contextlib.aclosing(assignments(node_id)) as messages:
            async for message in messages:
                async with turn:
                    await asyncio.sleep(0)
                    while len(asyncio.get_running_loop()._ready) > READY_MAX:  # noqa: ASYNC110
                        await asyncio.sleep(0)
                yield message

    return paced


class LightAgent:
    """Has the session and the reporter of an agent; its tasks are at once what they are to be."""

    def __init__(self, name, description, client, clock, rng):
        self._name, self._description, self._client = name, description, client
        self._reporter = Reporter(name, client, rng, clock)
        self._backoff = Backoff(rng, seconds_max=5.0)

    async def run(self):
        await asyncio.gather(self._reporter.run(), self._keep_session())

    async def _keep_session(self):
        while True:
            try:
                await self._client.register(self._name, self._description)
                self._reporter.open()
                async with contextlib.aclosing(self._client.assignments(self._name)) as messages:
                    async for message in messages:
                        self._backoff.reset()
                        await self._obey(message)
            except UnavailableError as error:
                print("session lost:", error.message, file=sys.stderr)
                self._reporter.pause()
                await asyncio.sleep(self._backoff.next_seconds())

    async def _obey(self, message):
        if isinstance(message, NetworkUpdate):
            await self._client.networks_applied(self._name, message.version)
            return
        is_complete = isinstance(message, CompleteAssignments)
        for one in message.assignments if is_complete else message.updated:
            task, state = one.task, min(one.task.desired_state, TaskState.SHUTDOWN)
            if task.status.state < state:
                status = TaskStatus(
                    state=state,
                    timestamp=time.time(),
                    message=state.name.lower(),
                    container_id=container_id_of(task.id),
                )
                self._reporter.add(task.id, status)


class CountedNetworks:
    """Counts the bytes of the updates of networks, and reads only their versions.

    Thousands of nodes that each kept thousands of peers would not fit into one machine. So they
    also have nothing to resume with, and get all networks again when they reconnect.
    """

    def __init__(self):
        import msgspec

        from nodeport.sessions import wire

        self.byte_count = 0
        self._decoder = msgspec.msgpack.Decoder(msgspec.defstruct("Head", [("version", int)]))
        wire.networks_of = self._read

    def _read(self, message):
        self.byte_count += len(message.update)
        return NetworkUpdate(version=self._decoder.decode(message.update).version)

    async def report(self):
        return self.byte_count


class SimNode:
    """A worker with a certificate, a connection and simulated containers."""

    def __init__(self, number, directory, cluster, turn):
        from manager.authority.issue import issue_certificate
        from nodeport.remotes import Remotes
        from nodeport.sessions.client import DispatcherClient
        from pki.identity import WORKER_ROLE, Credentials
        from proto.access.csr import new_key_and_csr
        from proto.clock import SystemClock
        from proto.objects import NodeDescription, Platform, Resources
        from proto.sessions.managers import ManagerPeer
        from tests.support.simruntime import SimNetwork, SimRuntime
        from worker.agent import Agent

        name, clock = sim_id(number), SystemClock()
        rng = random.Random(f"{number}/{cluster['generation']}")
        key, csr = new_key_and_csr()
        certificate = issue_certificate(
            cluster["certificate"],
            cluster["key"],
            csr,
            node_id=name,
            role=WORKER_ROLE,
            cluster_id=cluster["cluster_id"],
            expiry_seconds=86_400.0,
            now=time.time(),
        )
        credentials = Credentials(
            certificate_pem=certificate, key_pem=key, roots_pem=cluster["certificate"].encode()
        )
        description = NodeDescription(
            hostname=name,
            platform=Platform(os="linux", architecture="x86_64"),
            resources=Resources(nano_cpus=SIM_CPUS, memory_bytes=SIM_MEMORY_BYTES),
        )
        state = directory / name
        state.mkdir()
        self.client = DispatcherClient(
            name,
            cluster["cluster_id"],
            lambda: credentials,
            Remotes([ManagerPeer(*peer) for peer in cluster["managers"]]),
            clock=clock,
            rng=rng,
            on_session=lambda _told: None,
            describe=lambda: description,
        )
        self.client.assignments = taking_turns(self.client.assignments, turn)
        if cluster["is_light"]:
            self.agent = LightAgent(name, description, self.client, clock, rng)
            return
        self.agent = Agent(
            state,
            name,
            description,
            runtime=SimRuntime(clock),
            images=Images(),
            network=SimNetwork(),
            dispatcher=self.client,
            clock=clock,
            rng=rng,
        )


async def act(directory, cluster, first, count):
    """Prepare simulated workers, and start them one after another when that is ordered."""
    import structlog

    from proto.system.waiting import until_first

    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(40))
    jobthread.JobThread = SameThread
    pace, turn = asyncio.get_running_loop().create_future(), asyncio.Lock()
    orders = {"network_bytes": CountedNetworks().report} if cluster["is_light"] else {}
    nodes = [SimNode(first + n, Path(directory), cluster, turn) for n in range(count)]
    gc.freeze()
    # Hundreds of nodes in one process would all miss their heartbeats during a long collection.
    gc.set_threshold(10_000, 1, 10**9)

    async def start(seconds_between):
        pace.set_result(seconds_between)

    async def live():
        seconds_between, lives = await pace, []
        for node in nodes:
            lives.append(asyncio.create_task(node.agent.run()))
            await asyncio.sleep(seconds_between)
        await asyncio.wait(lives)

    async def flap():
        """Have the last node say goodbye; its agent comes back by itself."""
        await nodes[-1].client._end_session(is_goodbye=True)

    print("{}", flush=True)
    # Until the measuring program ends, however that comes about.
    orders |= {"start": start, "flap": flap, "lateness": LoopLateness().take}
    await until_first(obey(orders), live())


def main():
    # Unbuffered, so that the orders that follow are left to the loop.
    with open(0, "rb", buffering=0, closefd=False) as orders:
        settings = json.loads(orders.readline())
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    # As `swarmd` does.
    gc.set_threshold(5_000, 20, 100)
    run = {"manage": manage, "act": act}[sys.argv[1]]
    if run is act:
        # A message to a node on another machine does not take the processor from its manager.
        # With a still lower priority, a process beside a busy manager gets less of a core than the
        # heartbeats of its nodes take, and all of them are taken for dead.
        os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
        os.nice(NODES_NICENESS)
    with asyncio.Runner(loop_factory=MeasuredLoop if run is manage else None) as runner:
        runner.run(run(**settings))


if __name__ == "__main__":
    main()
