"""Creates the parts of a node, and connects them with each other."""

from __future__ import annotations

import random
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from disk.files import Files
from manager.controllers.supervisor import Supervisor
from manager.store import View
from manager.store.images.copies import cached_registries
from node.connection.certificate import NodeCertificate
from node.connection.link import LeaderLink
from node.doctor.examining import Examine
from node.driver import LifecycleDriver
from node.host.machine import Machine, describe
from node.host.rebooter import Rebooter
from node.managers.managing import Managing
from node.managers.protection import PortProtection
from node.settings.config import DaemonConfig
from node.space.cleaner import DiskCleaner
from node.space.monitor import DiskMonitor
from node.statemachine import events as on
from node.statemachine.lifecycle import Lifecycle
from node.statemachine.moving import find_lost
from node.steps import Steps
from node.stored.identity import Identity
from node.workloads.containers import Containers
from node.workloads.logs import TaskLogs
from node.workloads.memorywatch import MemoryWatch
from node.workloads.resources import NodeResources
from node.workloads.volumewatch import VolumeWatch
from proto.access.collections import ROOT
from proto.clock import Clock
from proto.errors import UnavailableError
from proto.ids import new_id
from proto.images.imagecache import is_cached
from proto.late import LateName
from proto.objects import Departure, NodeDescription, NodeRole, Task, Unreachable
from proto.sessions.assignments import AgentState, SessionInfo
from proto.sessions.hosting import ANY_MANAGER
from proto.sessions.logs import LogOptions, LogRecord
from proto.sessions.managers import ManagerPeer
from raft.core import NOBODY
from worker.build.supervisor import BuildSupervisor
from worker.children import find_module
from worker.execution.apisockets import ApiSockets
from worker.images.clusterroots import use_cluster_roots
from worker.images.store import ImageStore
from worker.images.transfer.pull_through import PullCache
from worker.network.networking import ContainerNetworks
from worker.network.reach.policy import KnownPolicy
from worker.proxy.proxying import NodeProxy
from worker.runtime.api import Runtime
from worker.standalone.cluster import ClusterNetworks
from worker.standalone.containers import StandaloneContainers
from worker.task.summary import ContainerSummary

if TYPE_CHECKING:
    from aiohttp import web

    import engine.build.main
    import node.git.main
    from manager.controllers import host
    from manager.controllers.images.service import ClusterImages
    from manager.controllers.scanning.scanner import Scanner
    from manager.trust.review import Review
    from node.managers.manager import Manager
    from node.workloads.portwatch import PortWatch
    from node.workloads.taskapi import TaskCalls
    from worker.replication.service import Replication
else:
    engine, node = LateName("engine"), LateName("node")


class Parts:
    """The parts of a node.

    Attributes:
        config: the settings in force.
        life: decides about the node's membership.
        driver: takes the events of the node.
        supervisor: runs loops that have events for the driver, and stops them between two events.
        resources: the node's own containers, images and volumes.
        builds: starts and stops the builder process.
        protection: the firewall's rules for the ports of managers.
        certificate: the node's certificate.
        link: the connection to the leader.
        managing: the node's manager, if it is one.
        proxy: the node's HTTPS proxy, if it runs one.
        disk: watches the disk of the state directory.
        departure: what the node announces to the managers, once it is about to stop.
        make_app: makes the API's application for tasks; the simulator has none.
    """

    departure: Departure | None = None
    unreachable: Unreachable | None = None
    """The leader's mark on this node, as it was last heard."""

    def __init__(
        self,
        config: DaemonConfig,
        machine: Machine,
        *,
        images: ImageStore,
        runtime: Runtime,
        network: ContainerNetworks,
        clock: Clock,
        rng: random.Random,
        files: Files | None,
        standalone: StandaloneContainers | None,
        examine: Examine,
    ) -> None:
        """Create and connect the parts, without starting any."""
        self.config = config
        self._machine = machine
        self._images = images
        self._runtime = runtime
        self._mesh_ports = network.mesh_ports
        self._clock = clock
        self._rng = rng
        self._cluster_images: ClusterImages | None = None
        self._scanner: Scanner | None = None
        self._backup_links: host.BackupLinks | None = None
        self._replication: Replication | None = None
        self._replication_links: host.ReplicationLinks | None = None
        self._task_calls: TaskCalls | None = None
        self._port_watch: PortWatch | None = None
        self.make_app: Callable[[], web.Application] | None = None
        self.life = Lifecycle()
        self.supervisor = Supervisor()
        self.reach: KnownPolicy | None = None
        self.resources = NodeResources(config, images, standalone)
        self._cached_registries: tuple[str, ...] = ()
        images.pull_cache = PullCache(
            self._is_cached, lambda request: self.cluster_images().find_cached(request)
        )
        builder = find_module(engine.build.main.main)
        self.builds = BuildSupervisor(config.builder, images, standalone, program=builder)
        self.builds.publish = lambda names, access: self.cluster_images().publish(
            names, None, access
        )
        self.builds.fetch = lambda name: self.cluster_images().fetch(name)
        self.builds.digest_of = lambda name, access: self.cluster_images().digest_of(name, access)
        self.builds.fetch_granted = lambda name: self.cluster_images().fetch_granted(name)
        if standalone is not None:
            standalone.follow(self._container_changed)
        self.protection = PortProtection(self._to_protect)
        self.certificate = NodeCertificate(self._sign, clock=clock, rng=rng)
        self.link = LeaderLink(
            config.managers_file,
            lambda: self.life.identity,
            self.certificate.source,
            on_session=self._heard,
            managers_changed=self.protection.look_again,
            describe=self.described,
            read_logs=self.resources.lines,
            examine=examine,
            state=self._agent_state,
            clock=clock,
            rng=rng,
        )
        self.proxy = NodeProxy(
            config.run_dir / "proxy",
            config.state_dir / "proxy",
            self.link.switch.describe_now,
            self._published_ports,
            self.link.switch.report_traffic,
            relay_webhooks=self._relay_webhooks,
        )
        cleaner = DiskCleaner(
            self,
            identity_file=config.identity_file,
            images=images,
            builds=self.builds,
            clock=clock,
            rng=rng,
        )
        self.disk = DiskMonitor(config, clock, self.link.switch.describe_now, cleaner)
        self._rebooter = Rebooter(machine)
        self.memory_watch = MemoryWatch(self.resources, self.link.switch.describe_now, clock)
        self.volume_watch = VolumeWatch(self.resources, self.link.switch.describe_now, clock)
        self.builds.make_room = self.disk.make_room
        self.volume_watch.free_caches = cleaner.free_caches
        self._containers = Containers(
            config,
            self.resources,
            # The simulator's images, which come without standalone containers, have no origins.
            images=images if standalone is None else images.for_tasks(),
            runtime=runtime,
            network=network,
            dispatcher=self.link.switch,
            describe=self.described,
            clock=clock,
            rng=rng,
            fetch_stored=lambda reference: self.cluster_images().fetch_pinned(reference),
            api_sockets=ApiSockets(
                config.run_dir / "tasks",
                config.containers_dir,
                lambda task_id, client: self.task_calls().serve(task_id, client),
            ),
            proxy=self.proxy,
            gate=self.replication,
        )
        self.managing = Managing(
            config,
            self.certificate,
            self.link,
            self.protection,
            broke=self._broke,
            expelled=self._was_expelled,
            clock=clock,
            rng=rng,
            files=files,
            services=self,
        )
        if standalone is not None:
            standalone.networks.cluster = ClusterNetworks(
                network,
                self.link.switch.attach,
                is_member=lambda: self.life.identity is not None,
                new_id=lambda: new_id(rng),
            )
        use_cluster_roots(self._roots)
        self.certificate.follow(self.link.certificate_changed)
        self.certificate.follow(lambda _is_other: self.managing.certificate_changed())
        steps = Steps(
            config,
            machine,
            self.life,
            containers=self._containers,
            certificate=self.certificate,
            link=self.link,
            managing=self.managing,
            protection=self.protection,
            default_address=lambda: self.config.default_advertise_addr,
            clock=clock,
            files=files,
        )
        self.driver = LifecycleDriver(self.life, steps, clock)

    def reconfigure(self, config: DaemonConfig) -> None:
        """Use new settings, which may differ only in `node.settings.options.RELOADABLE`."""
        self.config = config
        self.protection.open_to_containers(is_open=config.opens_ports_to_containers)

    async def close(self) -> None:
        """Stop working; containers go on."""
        await self.driver.close(self._stop)

    async def _stop(self) -> None:
        await self.supervisor.stop()
        await self.disk.close()
        await self.volume_watch.close()
        await self.memory_watch.close()
        await self.builds.close()
        for part in (self._port_watch, self._task_calls, self._replication):
            if part is not None:
                await part.close()
        await self.managing.stop()
        await self.link.stop()
        await self.certificate.drop()
        await self.protection.stop()
        await self._containers.stop()
        if self.resources.standalone is not None:
            await self.resources.standalone.close()
        if self._scanner is not None:
            await self._scanner.close()
        if self._cluster_images is not None:
            await self._cluster_images.close()
        await self._runtime.close()
        await self.resources.close()
        await self._images.close()

    def cluster_images(self) -> ClusterImages:
        """Return the cluster's image store on this node; its code is loaded at the first call."""
        if self._cluster_images is None:
            from manager.controllers.images.service import ClusterImages  # noqa: PLC0415 -- see above

            self._cluster_images = ClusterImages(self, self._images, self._clock, self._rng)
        return self._cluster_images

    def scanner(self) -> Scanner:
        """Return the scanner for vulnerabilities; its code is loaded at the first call."""
        if self._scanner is None:
            from manager.controllers.scanning.scanner import Scanner  # noqa: PLC0415 -- see above

            files, root = self.cluster_images().files, self.config.scans_dir
            containers = self.resources.containers
            self._scanner = Scanner(files, self._images, containers, root, self._clock)
        return self._scanner

    def backup_links(self) -> host.BackupLinks:
        """Return this node's part in backups to a target; its code is loaded at the first call."""
        if self._backup_links is None:
            from engine.volumes.backups.links import BackupNodeLinks  # noqa: PLC0415 -- see above
            from worker.backups.service import VolumeBackups  # noqa: PLC0415 -- see above

            resources, config = self.resources, self.config
            volumes = VolumeBackups(
                lambda: resources.agent,
                resources.standalone,
                (config.state_dir, config.run_dir),
                self._clock,
                self.volume_watch.make_room,
            )
            self._backup_links = BackupNodeLinks(
                volumes, lambda: self.managing.manager, self.certificate.source
            )
        return self._backup_links

    def replication(self) -> Replication:
        """Return this node's copies of replicated volumes; the code is loaded at the first call."""
        if self._replication is None:
            from node.workloads.replication import start_replication  # noqa: PLC0415 -- see above

            self._replication = start_replication(
                self.config,
                self.life,
                self.certificate,
                self.resources,
                self._clock,
                describe_now=self.link.switch.describe_now,
                make_room=self.volume_watch.make_room,
            )
        return self._replication

    def replication_links(self) -> host.ReplicationLinks:
        """Return the connections between the leader and the copies of nodes."""
        if self._replication_links is None:
            from engine.volumes.replication.links import ReplicationNodeLinks  # noqa: PLC0415 -- only then

            self._replication_links = ReplicationNodeLinks(
                lambda own: self.replication().serve(own), lambda: self.managing.manager
            )
        return self._replication_links

    def volume_links(self) -> host.VolumeLinks:
        """Return the connections on which nodes report their volumes to the leader."""
        from engine.nodes.relay.nodelinks import NodeLinks  # noqa: PLC0415 -- only with volumes
        from proto.volumes.volumereports import NODE_PATH  # noqa: PLC0415 -- as above

        serve = self.volume_watch.inventory.serve
        return NodeLinks(NODE_PATH, serve, lambda: self.managing.manager)

    async def extend_leases(self, *, is_shutdown: bool) -> None:
        """Keep the tasks of replicated volumes answering while this daemon is away."""
        if self._replication is not None:
            from node.workloads.replication import prepare_absence  # noqa: PLC0415 -- only with copies

            node_id = self.life.identity.node_id if self.life.identity else None
            await prepare_absence(
                self._replication, self.view, node_id, self._clock, is_shutdown=is_shutdown
            )

    def _roots(self) -> bytes:
        credentials = self.certificate.credentials
        return b"" if credentials is None else credentials.source().roots_pem

    def _is_cached(self, domain: str) -> bool:
        """Tell whether the cluster's pull-through cache takes the images of a registry."""
        manager = self.managing.manager
        if manager is not None:
            return is_cached(cached_registries(manager.store.view()), domain)
        return self.life.identity is not None and is_cached(self._cached_registries, domain)

    def task_calls(self) -> TaskCalls:
        """Return what serves the API sockets of tasks; its code is loaded at the first call."""
        if self._task_calls is None:
            from node.workloads.taskapi import TaskCalls  # noqa: PLC0415 -- see above

            assert self.make_app is not None
            self._task_calls = TaskCalls(self, self.view, self.make_app, self._rng)
        return self._task_calls

    async def _relay_webhooks(self, path: Path) -> None:
        from node.workloads.webhooks import relay_webhooks  # noqa: PLC0415 -- only when a stack follows git

        def list_managers() -> Sequence[ManagerPeer]:
            manager = self.managing.manager
            return manager.peers() if manager else self.link.remotes.peers()

        await relay_webhooks(path, list_managers, self.certificate.source, self._rng)

    def read_task_logs(
        self, tasks: Sequence[Task], options: LogOptions
    ) -> AsyncGenerator[tuple[Task, LogRecord]]:
        """Yield the output of tasks on any node; only on a manager."""
        if (manager := self.managing.manager) is None:
            raise UnavailableError("cannot read the logs of tasks: this manager has stopped")
        logs = TaskLogs(
            manager.node_id,
            manager.store.view,
            manager.store.row_changed,
            here=self.resources.lines,
            elsewhere=lambda: manager.logs,
        )
        return logs.read(tasks, options)

    def is_refused(self) -> bool:
        """Tell whether the cluster's leader has rejected this node, as after its removal."""
        agent = self.resources.agent
        return agent is not None and bool(agent.refusal)

    def find_deployer(self) -> str:
        """Return the module of the process that deploys a commit, which is a client."""
        return find_module(node.git.main.main)

    async def serve_account(self, account_id: str, credential: str, client: socket.socket) -> None:
        """Serve the API on a connection, whose caller is a service account."""
        await self.task_calls().serve_account(account_id, credential, client)

    def watch_ports(self, containers: Iterable[ContainerSummary]) -> None:
        """Let standalone containers give way to services, if some of these are a team's."""
        standalone = self.resources.standalone
        if standalone is not None and any(c.is_up and c.collection != ROOT for c in containers):
            from node.workloads.portwatch import PortWatch  # noqa: PLC0415 -- only with collections

            self._port_watch = self._port_watch or PortWatch(
                standalone, self.view, self._mesh_ports
            )
            self._port_watch.start()

    def described(self) -> NodeDescription:
        """Return the description that this node sends to the managers."""
        identity = self.life.identity
        data_path = "" if identity is None else identity.chosen_data_path
        description = describe(self._machine, "; ".join(self.troubles()), data_path)
        return msgspec.structs.replace(
            description,
            is_address_lost=bool(identity and find_lost(identity, self._machine.addresses())),
            boot=self._rebooter.describe(),
            proxy=self.proxy.status,
            disk=self.disk.reported,
            memory=self.memory_watch.reported,
            volumes_digest=self.volume_watch.digest,
            left_copies=() if self._replication is None else self._replication.list_left_names(),
        )

    def troubles(self) -> tuple[str, ...]:
        """Describe the node's problems, and the operations that wait."""
        found = (
            self.life.desired.problem,
            self.certificate.trouble,
            *self.resources.troubles(),
        )
        return tuple(text for text in found if text)

    def view(self) -> View | None:
        """Return the store's state if this node is a running manager."""
        manager = self.managing.manager
        return None if manager is None else manager.store.view()

    async def apply_reviewed(
        self, manager: host.Manager, change: Callable[[Review], Awaitable[object]]
    ) -> None:
        """Make a change of a service under the image policies."""
        from engine.images.trust.inspector import Inspector, reviewed  # noqa: PLC0415 -- only then

        inspector = Inspector(manager.store.view, lambda: self.cluster_images().files, self.scanner)
        await reviewed(inspector.answer, change)

    # --- calls between the parts ---

    def _container_changed(
        self, action: str, container: ContainerSummary, _attributes: Mapping[str, str]
    ) -> None:
        if action == "destroy":
            self.resources.release_images()
        elif action == "start":
            self.watch_ports([container])

    def _published_ports(self) -> dict[int, str]:
        agent = self.resources.agent
        return self._standalone_ports() | ({} if agent is None else agent.held_tcp_ports())

    def _standalone_ports(self) -> dict[int, str]:
        standalone = self.resources.standalone
        return {
            port.published_port: container.name
            for container in (() if standalone is None else standalone.summaries())
            for port in (container.ports if container.is_up else ())
            if port.protocol == "tcp"
        }

    def _agent_state(self) -> AgentState:
        agent = self.resources.agent
        healthy = frozenset() if agent is None else agent.healthy_tasks()
        manager = self.managing.manager
        pause = 0.0 if manager is None else manager.raft.pause_seconds
        return AgentState(healthy=healthy, departure=self.departure, pause_seconds=pause)

    def _to_protect(self) -> tuple[Identity | None, Sequence[ManagerPeer], View | None]:
        return self.life.identity, self.link.remotes.peers(), self.view()

    async def _sign(self, csr_pem: bytes) -> tuple[bytes, bytes]:
        assert self.life.identity is not None
        return await self.managing.sign(self.life.identity, csr_pem)

    def _heard(self, session: SessionInfo) -> None:
        """Take over the leader's messages about this node, the managers and the trusted roots."""
        if self.certificate.credentials is None:
            return
        self.link.learn(session.managers)
        self._cached_registries = session.cached_registries
        self.unreachable = session.node.unreachable
        if self.departure is None:
            self._rebooter.follow(session.node.reboot)
        self.volume_watch.stored = session.node.description.volumes_digest
        self.disk.set_log_rotation(is_on=session.rotates_logs)
        if self.reach is not None:
            self.reach.follow(session.node.id, session.reach)
        if self.resources.agent is not None:
            self.resources.agent.meter.want(session.measures_usage)
            self.resources.agent.peers.set_leader(is_reached=session.move_to != ANY_MANAGER)
        standalone = self.resources.standalone
        if standalone is not None and standalone.networks.cluster is not None:
            standalone.networks.cluster.heard(session.node)
        if session.roots_pem:
            self.certificate.trust(session.roots_pem)
        self.managing.note_session()
        self.driver.note(
            on.SessionHeard(
                role="manager" if session.node.role is NodeRole.MANAGER else "worker",
                is_expelled=self.managing.is_expelled,
                must_renew=session.renew_certificate,
            )
        )

    def _was_expelled(self) -> None:
        """Let this node join the managers' group anew, as it is to be a manager nevertheless."""
        self.driver.note(on.SessionHeard(role="manager", is_expelled=True))

    def _broke(self, manager: Manager) -> None:
        def event() -> on.StoreBroke | None:
            if self.managing.manager is not manager:
                return None  # it was closed meanwhile
            raft = manager.raft
            return on.StoreBroke(
                reason=raft.failure, forgotten_id=raft.member_id if raft.has_forgotten else NOBODY
            )

        self.driver.begin(event)
