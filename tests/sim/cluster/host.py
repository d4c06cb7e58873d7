"""One machine with the real daemon, as `node.main` serves it."""

import asyncio
import base64
import hashlib
import random
import socket
from types import SimpleNamespace

from disk import jobthread
from engine.http.transport.listening import listen_on
from node import main
from node.host import machine as facts
from node.host.addresses import InterfaceAddress
from node.node import SwarmNode
from node.settings.config import DaemonConfig
from node.standin import launch
from nodeport import endpoints
from overlay.hostfirewall.notes import note_replication_port
from overlay.wireguard.tunnel_config import TunnelReport
from proto.networking.encryption import as_clear_peers, list_switched, list_switching
from proto.objects.reboots import Boot
from proto.system import machine as system
from proto.world import enter_world
from tests.sim.node.loop import LoopClock
from tests.sim.node.storage import Disk
from tests.sim.seeded import SeededWorld
from worker.copying.support import find_replica_obstacle
from worker.images.store import ImageStore
from worker.standalone.containers import StandaloneContainers
from worker.volume.store import VolumeStore

from . import faults, rpcclient, rpcserver
from .containers import Machine, NoNetworks, import_images
from .programs import model_programs


class _Clock(LoopClock):
    offset = 0.0

    def wall(self):
        return super().wall() + self.offset


def _refuse_program():
    raise OSError("the simulator has no model of this program")


class Host:
    """A machine whose disk and containers outlive its daemon.

    Attributes:
        program: the running daemon's number in the loop; 0 while there is none.
        free_share: how much of the disk is free.
        is_user_impatient: whether commands are interrupted soon after their start.
        is_firewalled: whether it cannot order certificates, as the manual advises for a trial.
        interfaces: the addresses that it lists, if not only `address` on eth0.
        boots: how often it has lost its power. A reboot that it asks for takes `boot_seconds`.
        reboot_need, reboot_error: why it needs a reboot, and why it cannot begin one.
        opened: what the daemon holds, and is closed when it ends.
        on_start: functions that get the configuration of each container that starts.
        on_signal: the same for each that is sent a signal.
        on_exit: the same for each that ends, with its exit code.
    """

    free_share, is_user_impatient, is_firewalled = 0.5, False, False
    interfaces = ()
    boots, boot_seconds, reboot_need, reboot_error = 0, 20.0, "", ""

    def __init__(self, cluster, number):
        self._cluster, self._loop = cluster, cluster.loop
        self.name, self.address = f"n{number}", f"192.0.2.{number}"
        self._seed = f"{cluster.seed}/{self.name}"
        root = cluster.root / self.name
        self.config = DaemonConfig(state_dir=root, run_dir=root / "run", socket=root / "api.sock")
        self.config.run_dir.mkdir(parents=True)
        self.clock = _Clock(self._loop)
        self.disk = Disk(random.Random(f"{self._seed}/disk"))
        self.machine = Machine(self.clock, random.Random(self._seed), root, self.address)
        self.machine.violations = cluster.violations
        self.machine.runtime.on_start = lambda config: [see(config) for see in self.on_start]
        self.opened, self.on_start = [], []
        self.on_signal, self.on_exit = self.machine.runtime.on_signal, self.machine.runtime.on_exit
        self.program = self._starts = 0
        self.replica_obstacle = ""
        self.node = self._signals = None

    @property
    def store(self):
        """The store of a running manager, or None."""
        manager = self.node and self.node._parts.managing.manager
        return manager and manager.store

    def start(self):
        """Turn the power on, and start the daemon unless it runs."""
        if self.program:
            return
        network = self._loop.network
        network.off.discard(self.address)
        self.program = len(network.hosts)
        network.hosts[self.program] = self.address
        self._starts += 1
        self._signals = SimpleNamespace(ended=asyncio.Event(), shutdown=asyncio.Event())
        programs = {}
        models = self._list_models() | model_programs(programs)
        for feature in self._cluster.features.values():
            models |= feature.list_models(self)
            programs |= feature.list_programs(self)
        world = SeededWorld(f"{self._seed}/{self._starts}", self.clock, models)
        world.host = self
        with enter_world(world):
            task = self._loop.start(self.program, lambda: self._serve(world))
        task.add_done_callback(self._exit, context=self._loop.outside)

    def stop(self, *, is_shutdown=False):
        """Send the daemon SIGTERM, or shut the host down."""
        (self._signals.shutdown if is_shutdown else self._signals.ended).set()

    def kill(self, *, is_power_lost=False):
        """End the daemon at this moment."""
        if is_power_lost:
            self._loop.network.off.add(self.address)
        if self.program:
            self._loop.kill(self.program)
            self._loop.network.kill(self.program)
        with enter_world(SeededWorld(f"{self._seed}/{self._starts}/end", self.clock, {})):
            self.disk.crash(is_power_lost=is_power_lost)
        while self.opened:
            self.opened.pop().close()
        self.machine.crash()
        if is_power_lost:
            self.machine.reboot()
            self.boots, self.reboot_need = self.boots + 1, ""
        self.program, self.node = 0, None

    async def _request_reboot(self):
        if self.reboot_error:
            raise OSError(self.reboot_error)
        self._rebooting = self._loop.create_task(self._reboot(), context=self._loop.outside.copy())

    async def _reboot(self):
        with self._cluster.disturb("reboot", [self], self.boot_seconds):
            await faults.reboot(self._cluster, self.boot_seconds, self)

    def _exit(self, task):
        self.kill()
        if self._signals.shutdown.is_set():
            self.kill(is_power_lost=True)
        task.result()

    def _list_addresses(self, **_options):
        return self.interfaces or (InterfaceAddress("eth0", self.address, 1500),)

    def _report_tunnels(self):
        """Stand for `Peering`: a tunnel works if the link to its peer does."""
        identity = self.node and self.node._life.identity
        node_id = identity.node_id if identity else self.name
        key = base64.b64encode(hashlib.sha256(node_id.encode()).digest()).decode()
        peers = self.machine.network.networks.peers
        if node_id not in peers or not peers[node_id].encrypts:
            return TunnelReport(key=key)
        network, tunneled = self._loop.network, list_switched(peers, peers[node_id])
        for other in list_switching(peers, peers[node_id]):
            ends = self.address, peers[other].address
            if network.is_open(*ends) and network.without_udp.isdisjoint(ends):
                tunneled.add(other)
        return TunnelReport(key=key, clear_peers=as_clear_peers({*peers} - tunneled - {node_id}))

    def _listen(self, address, _option=""):
        host, _, port = address.rpartition(":")
        listening = self._loop.network.create_socket(socket.AF_INET)
        listening.bind((host.strip("[]"), int(port)))
        listening.listen()
        return listening

    def _list_models(self):
        loop = self._loop
        return {
            find_replica_obstacle: lambda: self.replica_obstacle,
            endpoints.secure_channel: rpcclient.Channel,
            endpoints.secure_server: rpcserver.Server,
            endpoints.server_credentials: lambda credentials: credentials,
            facts.address_towards: lambda _remote: self.address,
            facts.machine_addresses: self._list_addresses,
            jobthread.afterwards: lambda work: work(),
            jobthread.begin: lambda job: loop.run_in_executor(None, job),
            jobthread.start_job_thread: self.disk.lane,
            launch._start_program: _refuse_program,
            listen_on: self._listen,
            note_replication_port: lambda _table, _is_used: None,
            system.create_socket: loop.network.create_socket,
            system.create_socket_pair: loop.network.create_pair,
            system.duplicate_socket: lambda original: original.dup(),
            system.pause_thread: lambda _seconds: None,
            system.read_hostname: lambda: self.name,
        }

    async def _serve(self, world):
        config, clock, runtime = self.config, self.clock, self.machine.runtime
        listening = self._loop.network.create_socket(socket.AF_UNIX)
        listening.bind(str(config.socket))
        listening.listen()
        images = await ImageStore.open(config.images_dir, clock, machine="x86_64")
        if self._starts == 1:
            await import_images(images, config.run_dir / "rootfs.tar")
        node = self.node = SwarmNode(
            config,
            facts.Machine(
                id=self.name,
                hostname=self.name,
                kernel="6.1",
                architecture="x86_64",
                operating_system="Linux",
                cpus=4,
                memory_bytes=8 << 30,
                version="1",
                addresses=self._list_addresses,
                tunnel_report=self._report_tunnels,
                read_boot=lambda: Boot(str(self.boots), self.reboot_need, is_rebootable=True),
                request_reboot=self._request_reboot,
            ),
            images=images,
            runtime=runtime,
            runtime_facts=facts.RuntimeFacts(name="sim", path="", cgroup_version="2"),
            network=self.machine.network,
            clock=clock,
            rng=world.rng,
            files=self.disk.files,
            standalone=StandaloneContainers(
                config.standalone_dir,
                images=images,
                runtime=runtime,
                networks=NoNetworks(),
                volumes=VolumeStore(config.worker_dir),
                clock=clock,
            ),
        )
        api = SimpleNamespace(listening=listening, is_inherited=True)
        await main._serve_node(node, None, api, self._signals.ended, self._signals.shutdown)
