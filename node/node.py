"""The node, as the Engine API calls it. `lifecycle` decides, and the objects of `parts` act.

`docker info` shows one of these states: *inactive* (in no swarm), *active*, *locked* (a manager
whose keys are encrypted; its containers go on, but not the swarm's API), *error* (the state on disk
cannot be used, or the node was removed from the cluster; the reason is shown).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import socket
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import TYPE_CHECKING

import msgspec
import structlog

from disk.files import Files
from engine.consistency.attempts import no_leader
from engine.interfaces.backend import (
    InitRequest,
    JoinRequest,
    LocalNodeState,
    NodeInfo,
    RejoinRequest,
    RestoreRequest,
)
from manager.store import Watch
from node.departure import HostShutdown, announce_restart
from node.host.machine import Machine, RuntimeFacts, machine_addresses, with_container_ports
from node.managers.managing import ServeTls
from node.managers.peers import OtherManagers
from node.managers.protection import PortProtection
from node.managers.web import WebKeeper
from node.monitoring.facts import facts_of
from node.parts import Parts
from node.rejoining import follow_addresses, rejoin, watch_addresses
from node.settings.config import DaemonConfig
from node.settings.proxies import shown_proxies
from node.statemachine import events as on
from node.statemachine.requests import NOT_IN_SWARM, WRONG_KEY
from node.statemachine.states import State
from node.stored.identity import read_identity
from node.workloads.networks import LocalNetworks
from nodeport.relay.api import Accept, NodeConnection
from pki.kek import Kek
from proto.clock import Clock
from proto.errors import (
    InvalidError,
    LockedError,
    NotFoundError,
    RuntimeFailedError,
    SwarmError,
    UnavailableError,
    reason_of,
)
from proto.ids import ContainerID, ImageID, NodeID, TaskID
from proto.monitoring.checks import Check
from proto.monitoring.diskusage import DiskUsage
from proto.monitoring.metrics import Family
from proto.networking.examination import (
    Examination,
    ExaminationResult,
    MachineExamination,
    MachineReport,
)
from proto.objects import (
    BackupKeys,
    LocalVolume,
    Node,
    NodeState,
    Object,
    ReplicatedVolume,
    Task,
    Unreachable,
)
from proto.sessions.logs import LogOptions, LogRecord
from proto.system.paths import path_exists
from worker.agent import Agent
from worker.build.supervisor import BuildSupervisor
from worker.images.removal import ImageUse
from worker.images.store import ImageStore
from worker.network.innerports import connect_inside
from worker.network.networking import ContainerNetworks
from worker.network.reach.policy import KnownPolicy
from worker.runtime.api import (
    ContainerConfig,
    ContainerConsole,
    ExecCommand,
    Execution,
    ResourceUsage,
    Runtime,
)
from worker.runtime.processes import listed_processes
from worker.standalone.containers import (
    KILL_SECONDS,
    ContainerEnd,
    Follower,
    StandaloneContainers,
    signal_number,
)
from worker.standalone.files import ContainerFiles
from worker.task.container import prepared_from
from worker.task.summary import ContainerSummary
from worker.volume.holds import FROZEN_FILE, REPLICAS_DIRECTORY, VolumeGate
from worker.volume.plugins import plugin_names
from worker.volume.store import VolumeStore

if TYPE_CHECKING:
    from pathlib import Path

    from aiohttp import web

    from engine.server.taskapi.server import TaskApi
    from manager.control import Control
    from manager.doctor.networks import NetworkDoctor
    from proto.routing.proxywire import WireRequest
    from worker.execution.runs import RunSession
    from worker.inventory.messages import TrashList, TrashOrder
    from worker.trash.keeper import Announce

if TYPE_CHECKING:
    from manager.controllers.host import BackupLinks, ReplicationLinks, VolumeLinks
    from manager.controllers.images.service import ClusterImages
    from manager.controllers.scanning.scanner import Scanner
    from node.doctor.trial import HostTrial
    from node.managers.manager import Manager
    from worker.history.recorder import Recorder
    from worker.keptlogs.keeper import KeptLogs

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# How long `swarm init` and `swarm join` wait for the node's own worker to report.
READY_SECONDS_MAX = 5.0
# How long a node that joins as a manager waits for its vote.
VOTER_SECONDS_MAX = 20.0
# How long a node that has joined waits for the leader's test of its data path.
TESTED_SECONDS_MAX = 25.0

_WORKER = (
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster "
    "state. Please run this command on a manager node or promote the current node to a manager."
)
_LOCKED = frozenset({State.LOCKED, State.UNLOCKING})


class SwarmNode:
    """The daemon behind the API. `start` continues the membership that is stored on the disk."""

    def __init__(
        self,
        config: DaemonConfig,
        machine: Machine,
        *,
        images: ImageStore,
        runtime: Runtime,
        runtime_facts: RuntimeFacts,
        network: ContainerNetworks,
        clock: Clock,
        rng: random.Random,
        files: Files | None = None,
        standalone: StandaloneContainers | None = None,
        trial: HostTrial | None = None,
    ) -> None:
        """Compose a node.

        Args:
            config: the settings.
            machine: the facts about the machine.
            images: the node's images.
            runtime: runs containers.
            runtime_facts: what clients are told of it.
            network: connects the containers of tasks.
            clock: the time.
            rng: randomness.
            files: the disk of its state; the machine's own if not given.
            standalone: the containers of users; without it the node only runs tasks.
            trial: tries the host's rules and runtime; the simulator has none.
        """
        if standalone is not None:
            machine = with_container_ports(machine, standalone.published_ports)
        self._machine = machine
        self._runtime_facts = runtime_facts
        self._trial = trial
        self._network = network
        self._runtime = runtime
        self._clock = clock
        self.images = images
        self.history: Recorder | None = None
        self._parts = Parts(
            config,
            machine,
            images=images,
            runtime=runtime,
            network=network,
            clock=clock,
            rng=rng,
            files=files,
            standalone=standalone,
            examine=self._examine,
        )
        self._life = self._parts.life
        self.peers = OtherManagers(
            self._parts.certificate, lambda: self._manager, self._managing, self._get_refusal
        )

    @property
    def _manager(self) -> Manager | None:
        return self._parts.managing.manager

    async def start(self) -> None:
        """Continue the stored membership. If that fails, the daemon runs on and shows the error."""
        if path_exists(self.config.run_dir / FROZEN_FILE):
            from worker.copying.freezer import thaw_leftovers  # noqa: PLC0415 -- after a crash

            thaw_leftovers(self.config.run_dir)
        if self._parts.resources.standalone is not None:
            await self._parts.resources.standalone.start()
            self._parts.watch_ports(self._parts.resources.standalone_containers())
            self._parts.disk.start()
            self._parts.volume_watch.start()
        if self.kept_logs is not None:
            self._parts.disk.keep_logs(self.kept_logs.run)
        if self.history is not None:
            self._parts.memory_watch.start(self.history)
        self._parts.builds.start()
        if path_exists(self.config.fetched_dir) or path_exists(self.config.blobs_dir):
            self._parts.cluster_images()  # It removes what is not needed any more.
        if path_exists(self.config.state_dir / REPLICAS_DIRECTORY):
            self._parts.replication()  # It renews leases, even without a leader.
        if any(self.config.scans_dir.glob("*")):
            self._parts.scanner()  # It removes the files of scans that were cut short.
        try:
            identity = read_identity(self._parts.config.identity_file)
        except SwarmError as error:
            log.error("identity_not_read", error=error.message)  # noqa: TRY400 -- one line
            unreadable = on.IdentityUnreadable(error=error.message)
            await self._parts.driver.run(lambda: unreadable)
            return
        was_founding = path_exists(self._parts.config.founding_file)
        await self._parts.driver.take_up(
            on.DaemonStarted(identity=identity, was_founding=was_founding)
        )
        self._parts.supervisor.start("addresses", lambda: watch_addresses(self._parts))

    async def await_adoption(self) -> None:
        """Wait briefly until the agent knows its containers, so that clients do not miss them."""
        until = self._clock.monotonic() + READY_SECONDS_MAX
        await asyncio.sleep(0)  # The agent is created by its own task.
        while self.agent is not None and not self.agent.has_adopted:
            if self._clock.monotonic() >= until:
                log.warning("tasks_not_adopted_yet", waited_seconds=READY_SECONDS_MAX)
                return
            await asyncio.sleep(0.005)

    async def announce_restart(self) -> None:
        """Tell the managers that the daemon is about to stop, and will be back."""
        await self._parts.extend_leases(is_shutdown=False)
        await announce_restart(self._parts)

    async def shut_down(self) -> None:
        """Stop all containers, because the host shuts down."""
        stop_task = partial(self.stop_task, signal="", seconds=None)
        await HostShutdown(self._parts, self._runtime, self._clock, stop_task).run()
        await self._parts.extend_leases(is_shutdown=True)

    async def close(self) -> None:
        """Stop working; containers go on."""
        await self._parts.close()

    def serve_by(self, serve_tls: ServeTls) -> None:
        """Set the function that serves the API to other nodes; the simulator has none."""
        self._parts.managing.serve_tls = serve_tls

    def serve_tasks_by(self, make_app: Callable[[], web.Application]) -> None:
        """Set the function that makes the API's application for tasks with a service account."""
        self._parts.make_app = make_app

    def task_api(self) -> TaskApi:
        """Return the listener for the connections of tasks."""
        return self._parts.task_calls().api()

    def find_deployer(self) -> str:
        """Return the module of the process that reads and deploys a commit."""
        return self._parts.find_deployer()

    def keep_web_by(self, keeper: WebKeeper) -> None:
        """Set what opens the HTTPS port while this node is a manager; the simulator has none."""
        self._parts.managing.web = keeper

    def relay_by(self, accept: Accept) -> None:
        """Set the function that serves the API to the clients of managers."""
        self._parts.link.publishing.accept = accept

    @property
    def protection(self) -> PortProtection:
        """The firewall's rules for the ports of managers."""
        return self._parts.protection

    @property
    def agent(self) -> Agent | None:
        """The agent, which runs this node's containers while the node is in a swarm."""
        return self._parts.resources.agent

    @property
    def config(self) -> DaemonConfig:
        """The settings in force."""
        return self._parts.config

    def reconfigure(self, config: DaemonConfig) -> None:
        """Use new settings, which may differ only in `node.settings.options.RELOADABLE`."""
        self._parts.reconfigure(config)

    # --- what users do to the node ---

    def _with_address[Request: (InitRequest, JoinRequest)](self, request: Request) -> Request:
        """Fill in the advertised address of the settings if the request has none."""
        address = request.advertise_addr or self.config.default_advertise_addr
        return msgspec.structs.replace(request, advertise_addr=address)

    async def _require_working_host(self) -> None:
        """Keep a host that cannot work out of clusters. A member may always recover its own."""
        if self._trial is not None and self._life.identity is None:
            await self._trial.require()

    async def swarm_init(self, request: InitRequest) -> str:
        """Create a cluster with this node as its manager; return the node's ID."""
        await self._require_working_host()
        if not request.force_new_cluster:  # a forced new cluster keeps the address
            request = self._with_address(request)
        event = on.InitRequested(request=request, machine=tuple(machine_addresses()))
        await self._parts.driver.run(lambda: event)
        await follow_addresses(self._parts)
        manager, identity = self._managing(), self._life.identity
        assert identity is not None
        if not request.force_new_cluster:
            await self._wait_for_agent(manager, identity.node_id)
        return identity.node_id

    @staticmethod
    async def _wait_for_agent(manager: Manager, node_id: NodeID) -> None:
        """Wait until the node is ready, so that `node ls` shows it so after `swarm init`."""
        store = manager.store
        try:
            async with asyncio.timeout(READY_SECONDS_MAX), store.watch(Node) as watch:
                node = watch.view.nodes.get(node_id)
                while node is not None and node.status.state is not NodeState.READY:
                    await anext(watch)
                    node = store.view().nodes.get(node_id)
        except (TimeoutError, StopAsyncIteration) as error:
            # The cluster exists and shows why the node is not ready, so `swarm init` has not
            # failed.
            log.warning(
                "agent_not_ready",
                node_id=node_id,
                waited_seconds=READY_SECONDS_MAX,
                error=reason_of(error),
            )

    async def swarm_join(self, request: JoinRequest) -> tuple[str, ...]:
        """Join the swarm of a manager at one of the given addresses; return warnings."""
        await self._require_working_host()
        request = self._with_address(request)
        event = on.JoinRequested(request=request, machine=tuple(machine_addresses()))
        await self._parts.driver.run(lambda: event)
        await follow_addresses(self._parts)
        is_manager = self._manager is not None
        seconds = VOTER_SECONDS_MAX if is_manager else READY_SECONDS_MAX
        try:
            async with asyncio.timeout(seconds):
                while not self._is_settled():  # noqa: ASYNC110 -- several things change
                    await asyncio.sleep(0.02)
        except TimeoutError as error:
            log.warning("join_not_settled", waited_seconds=seconds, error=reason_of(error))
        try:
            async with asyncio.timeout(TESTED_SECONDS_MAX):
                while self._parts.unreachable == Unreachable():  # noqa: ASYNC110 -- as above
                    await asyncio.sleep(0.02)
        except TimeoutError:
            return ("The managers have not tested the connection to this node: see swarm doctor.",)
        return self._describe_unreachable()

    def _describe_unreachable(self) -> tuple[str, ...]:
        mark = self._find_unreachable()
        return (f"{mark.summary} {mark.remedy}",) if mark else ()

    def _find_unreachable(self) -> Unreachable | None:
        mark = self._parts.unreachable if self._life.identity is not None else None
        return mark if mark and mark.problem else None

    def _is_settled(self) -> bool:
        """Tell whether the node works in the role in which it joined."""
        manager = self._manager
        if self._life.identity is None or (self.agent is not None and self.agent.node is not None):
            return manager is None or manager.is_voter
        return False

    async def swarm_rejoin(self, request: RejoinRequest) -> None:
        """Change this node's addresses, or use another manager; see `node.rejoining`."""
        if self._life.state in _LOCKED:
            raise LockedError
        await rejoin(self._parts, request)

    async def swarm_leave(self, *, force: bool) -> None:
        """Leave the swarm: remove all containers of tasks, then the state."""

        def event() -> on.LeaveRequested:
            manager = self._manager
            if manager is None:
                return on.LeaveRequested(is_forced=force)
            reachable, total, _ = manager.quorum()
            return on.LeaveRequested(
                is_forced=force, is_alone=manager.is_alone, reachable=reachable, total=total
            )

        await self._parts.driver.run(event)

    async def swarm_unlock(self, key: str) -> None:
        """Open the manager's encrypted keys with the unlock key."""
        try:
            parsed = Kek.parse(key)
        except InvalidError:
            parsed = None
        event = on.UnlockRequested(key=parsed)
        try:
            await self._parts.driver.run(lambda: event)
        except InvalidError as error:
            raise InvalidError(WRONG_KEY) from error

    def swarm_unlock_key(self) -> str:
        """Return the unlock key; "" when managers are not locked."""
        return self._managing().membership.cluster().unlock_key

    # --- what it tells ---

    def _managing(self) -> Manager:
        """Return the running manager, or raise the reason why there is none."""
        if self._manager is not None:
            return self._manager
        if self._life.state in _LOCKED:
            raise LockedError
        if self._life.error:
            raise UnavailableError(f"this node's swarm state cannot be used: {self._life.error}")
        raise UnavailableError(_WORKER if self._life.identity is not None else NOT_IN_SWARM)

    def control(self) -> Control:
        """Return the cluster's objects, or raise the reason why there are none."""
        return self._managing().control

    def doctor(self) -> NetworkDoctor:
        """Return the part of the manager that tests networks; raises as `control`."""
        return self._managing().doctor

    async def check_cluster(self) -> Sequence[Check]:
        """Check the cluster and all its nodes; only the leader can."""
        manager = self._managing()
        checks = await manager.check_cluster()
        if len(manager.store.view().table(LocalVolume)):
            from manager.controllers.volumes.inventory import update_anonymous  # noqa: PLC0415 -- only then
            from manager.doctor.volumes import check_local_volumes  # noqa: PLC0415 -- only then

            await update_anonymous(self.volume_links)
            found = check_local_volumes(manager.store.view(), self._clock.wall())
            checks = [*checks, *await asyncio.to_thread(list, found)]
        specs = (service.spec for service in manager.store.view().services)
        if any(mount.type == "bind" for spec in specs for mount in spec.task.container.mounts):
            from manager.doctor.volumes import check_paths  # noqa: PLC0415 -- only then

            checks = [*checks, *check_paths(manager.store.view())]
        has_leftovers = any(node.description.left_copies for node in manager.store.view().nodes)
        if has_leftovers or len(manager.store.view().table(ReplicatedVolume)):
            from manager.replication.problems import check_volumes  # noqa: PLC0415 -- only then

            checks = [*checks, *check_volumes(manager.store.view())]
        if len(manager.store.view().nodes) > 1 and manager.store.view().services.count(
            "routed", True
        ):
            from manager.survival.lookups import check_survival  # noqa: PLC0415 -- only then

            checks = [*checks, *await check_survival(manager.store.view(), self._clock.wall())]
        if not len(manager.store.view().table(BackupKeys)):
            return checks
        from manager.backups.problems import check_backups  # noqa: PLC0415 -- only with a target

        return [*checks, *check_backups(manager.store.view(), self._clock.wall())]

    async def check_node(self) -> Sequence[Check]:
        """Check this node, whatever its state, and add what the leader has found out about it."""
        checks, mark = await self._check_machine(), self._find_unreachable()
        found = [Check("networks", "failure", mark.summary, mark.remedy)] if mark else []
        return [*checks, *found]

    async def _check_machine(self) -> Sequence[Check]:
        from node.doctor.checkup import check_node  # noqa: PLC0415 -- not every node is asked

        await self._parts.disk.look()
        return await check_node(
            self.config,
            self._facts_without_disk(),
            containers=self.containers,
            credentials=self._parts.certificate.credentials,
            managers=[peer.address for peer in self._parts.link.remotes.peers()],
            now=self._clock.wall(),
            web_port=self._parts.managing.web_port,
            disk=self._parts.disk.judge(),
            log_fault="" if self._manager is None else self._manager.raft.disk_fault,
            trial_faults=() if self._trial is None else await self._trial.check(),
        )

    async def measure_disk(self) -> DiskUsage:
        """Measure what takes the space in the state directory."""
        return await self._parts.disk.measure()

    async def read_access_log(self) -> Sequence[WireRequest]:
        """Return the last requests in the access log of this node's proxy."""
        return await self._parts.proxy.read_access_log()

    async def note_backup(self, omitted: str) -> None:
        """Remember why the last backup has no images."""
        from node.stored.backupnote import write_note  # noqa: PLC0415 -- only for backups

        await asyncio.to_thread(write_note, self.config.state_dir, omitted)

    async def _examine(self, examination: Examination) -> ExaminationResult:
        if isinstance(examination, MachineExamination):
            return MachineReport(tuple(await self._check_machine()), self._clock.wall())
        return await self._network.examine(examination)

    async def read_barrier(self) -> None:
        """Wait until the store has all changes committed before; return at once on a worker."""
        if self._manager is not None:
            await self._manager.store.read_barrier()

    def watch(self, *kinds: type[Object]) -> Watch:
        """Watch committed objects; raises as `control`."""
        return self._managing().store.watch(*kinds)

    @property
    def version(self) -> str:
        """The product's version."""
        return self._machine.version

    def _reason(self) -> str:
        """Say why this node cannot take part in its swarm; "" if it can."""
        return self._life.error or self._get_refusal() or self._parts.certificate.problem()

    def _get_refusal(self) -> str:
        return self.agent.refusal if self.agent is not None else ""

    def _quorum_lost(self) -> str:
        """Say why nothing can be changed now; "" if it can, or probably can after an election."""
        if self._manager is None:
            return ""
        quorum = self.peers.quorum()
        return "" if quorum.has_leader or quorum.is_reachable else no_leader(quorum)

    @property
    def state(self) -> LocalNodeState:
        """The state of the membership, as `docker info` names it."""
        if self._life.state in _LOCKED:
            return "locked"
        if self._reason():
            return "error"
        return "active" if self._life.identity is not None else "inactive"

    @property
    def node_id(self) -> str:
        """This node's ID in the cluster; "" outside of one."""
        return "" if self._life.identity is None else self._life.identity.node_id

    @property
    def is_manager(self) -> bool:
        """Whether this node is a manager that works."""
        return self._manager is not None

    def facts(self) -> NodeInfo:
        """Describe this node now."""
        facts, disk = self._facts_without_disk(), self._parts.disk.warning()
        warnings = filter(None, (*facts.warnings, disk, *self._describe_unreachable()))
        return msgspec.structs.replace(facts, warnings=tuple(warnings))

    def _facts_without_disk(self) -> NodeInfo:
        """Leave out the warning about free space, for which `doctor` has a check of its own."""
        facts = facts_of(
            self._machine,
            self._parts.config,
            identity=self._life.identity,
            state=self.state,
            error=self._reason() or self._quorum_lost(),
            view=self._parts.view(),
            remotes=self._parts.link.remotes.peers() if self._life.identity is not None else (),
            runtime=self._runtime_facts,
            counts=self._container_counts(),
            images=len(self.images.list_ids()),
            proxies=shown_proxies(os.environ),
            warnings=tuple(
                filter(
                    None,
                    (
                        self.protection.warning,
                        self._parts.managing.web_warning,
                        *self._parts.troubles(),
                    ),
                )
            ),
        )
        return msgspec.structs.replace(
            facts,
            volume_drivers=(*facts.volume_drivers, *plugin_names()),
            listeners=self._machine.listeners,
        )

    @property
    def node_networks(self) -> LocalNetworks:
        """The networks that this node knows."""
        return LocalNetworks(
            self._network,
            lambda: self._life.identity is not None,
            self._parts.resources.assignments,
            self._parts.resources.standalone_containers,
            self._parts.config.instance.bridge,
        )

    @property
    def cluster_images(self) -> ClusterImages:
        """The cluster's image store."""
        return self._parts.cluster_images()

    @property
    def scanner(self) -> Scanner:
        """The scanner for vulnerabilities."""
        return self._parts.scanner()

    @property
    def backup_links(self) -> BackupLinks:
        """This node's part in backups to a target."""
        return self._parts.backup_links()

    @property
    def replication_links(self) -> ReplicationLinks:
        """The connections between the leader and the copies of replicated volumes."""
        return self._parts.replication_links()

    @property
    def volume_links(self) -> VolumeLinks:
        """The connections on which nodes report their volumes to the leader."""
        return self._parts.volume_links()

    @property
    def replicas(self) -> VolumeGate:
        """This node's copies of replicated volumes."""
        return self._parts.replication()

    async def check_restore(self, request: RestoreRequest) -> None:
        """Raise `ConflictError` if a manager of the cluster in a backup still responds."""
        from node.managers.restoring import refuse_living  # noqa: PLC0415 -- a worker never loads it

        await refuse_living(request)

    @property
    def volumes(self) -> VolumeStore:
        """The node's volumes, which exist without a swarm, too."""
        return self._parts.resources.volumes

    def images_in_use(self) -> Mapping[ImageID, ImageUse]:
        """Map each image in use to a container that uses it, if possible a running one."""
        return self._parts.resources.images_in_use()

    def volumes_in_use(self, only: str = "") -> Mapping[str, tuple[ContainerID, ...]]:
        """Map each volume in use, or at least `only`, to the containers that use it."""
        return self._parts.resources.volumes_in_use(only)

    async def list_bound_volumes(self, *, is_fresh: bool = False) -> Collection[str] | None:
        """Return this node's volumes that services use; None if no manager has told it."""
        life = self._parts.life
        if (view := self._parts.view()) is not None and life.identity is not None:
            from manager.store.volumes.usage import list_bound_names  # noqa: PLC0415 -- only then

            return frozenset(list_bound_names(view, life.identity.node_id))
        if life.identity is None and not path_exists(self.config.identity_file):
            return ()
        node_id = None if life.identity is None else life.identity.node_id
        return await self._parts.volume_watch.list_bound(node_id, is_fresh=is_fresh)

    async def order_trash(self, order: TrashOrder) -> TrashList:
        """Carry out an order about this node's trash."""
        return await self._parts.volume_watch.inventory.carry_out(order)

    async def make_room(self, directory: Path, needed_bytes: int, collection: str) -> None:
        """Have the trash give way to a collection's request, if that then fits."""
        await self._parts.volume_watch.make_room(directory, needed_bytes, collection)

    def follow_trash(self, announce: Announce) -> None:
        """Call a function with each event of the trash."""
        self._parts.volume_watch.announce = announce

    def _container_counts(self) -> tuple[int, int, int]:
        """Return the numbers of running, paused and other containers."""
        agent, standalone = self.agent, self._parts.resources.standalone
        running, others = agent.container_counts() if agent is not None else (0, 0)
        own = standalone.counts() if standalone is not None else (0, 0, 0)
        return running + own[0], own[1], others + own[2]

    @property
    def standalone(self) -> StandaloneContainers:
        """The containers that users have created on this node."""
        found = self._parts.resources.standalone
        if found is None:
            raise UnavailableError("this daemon only runs swarm tasks")
        return found

    @property
    def builds(self) -> BuildSupervisor:
        """The builder process."""
        return self._parts.builds

    def follow_containers(self, follower: Follower) -> None:
        """Call a function with each event of a container."""
        self._parts.resources.follow(follower)

    async def attach(self, container: ContainerSummary) -> ContainerConsole:
        """Connect with a container's process, or with that of its next run."""
        if container.task_id:
            return await self.standalone.attach_task(container.id)
        return await self.standalone.attach(container.id)

    async def usage(self, container_id: ContainerID) -> ResourceUsage | None:
        """Return what a container uses; None if it does not run."""
        return await self.standalone.runtime.usage(container_id)

    def count_requests(self) -> dict[str, tuple[int, int]]:
        """Return the requests and the errors of each route through this node's proxy."""
        return self._parts.proxy.count_requests()

    async def metrics(self) -> Sequence[Family]:
        """Return the figures of this node, and on a manager those of the cluster."""
        from node.monitoring.metrics import figures_of  # noqa: PLC0415 -- not every node is asked for them

        found = await figures_of(
            self.facts(),
            self.containers(),
            self.usage,
            self._network,
            manager=self._manager,
            certificate=self._parts.certificate.credentials,
        )
        return [*found, *self._parts.proxy.families(), *self._parts.disk.families()]

    async def processes(
        self, container_id: ContainerID, options: Sequence[str]
    ) -> tuple[list[str], list[list[str]]]:
        """Return the titles and the rows that ps(1) prints for a container's processes."""
        found = await self.standalone.runtime.processes(container_id)
        directory = self.standalone.runtime.directory_of(container_id)
        return await listed_processes(found, options, directory)

    def files_of(self, container: ContainerSummary) -> AbstractAsyncContextManager[ContainerFiles]:
        """Provide the files of a container, which does not start or end by a user meanwhile."""
        return self.standalone.files_of(container.id)

    async def signal_task(self, container_id: ContainerID, signal: str) -> None:
        """Send a signal to the container of a task; after SIGKILL, wait for its end.

        Raises:
            InvalidError: there is no such signal.
        """
        is_killed = signal_number(signal) == signal_number("SIGKILL")
        if self.agent is not None:
            self.agent.note_signal(container_id)
        await self._runtime.kill(container_id, signal)
        if is_killed:
            await self._has_task_ended(container_id, KILL_SECONDS)

    async def stop_task(
        self, container_id: ContainerID, *, signal: str, seconds: float | None
    ) -> None:
        """Ask the container of a task to end, and kill it after some seconds; see its service."""
        config = self.container_config(container_id)
        own = None if config is None else prepared_from(config.labels, "")
        if own is None:
            return  # It was removed meanwhile.
        await self.signal_task(container_id, signal or own.stop_signal)
        grace = own.grace_seconds if seconds is None else seconds
        if not await self._has_task_ended(container_id, grace):
            await self.signal_task(container_id, "SIGKILL")

    async def _has_task_ended(self, container_id: ContainerID, seconds: float) -> bool:
        try:
            async with asyncio.timeout(seconds):
                # The agent may have removed it already.
                with contextlib.suppress(RuntimeFailedError):
                    await self._runtime.wait(container_id)
        except TimeoutError:
            return False
        return True

    def attach_run(self, task_id: TaskID) -> AbstractAsyncContextManager[RunSession]:
        """Connect the client of `swarm run` with its task."""
        if self.agent is None:
            raise NotFoundError("task", task_id)
        return self.agent.runs.attach(task_id, self.standalone.runtime)

    async def task_ended(self, container: ContainerSummary) -> ContainerEnd:
        """Return how the container of a task has ended, as soon as it has."""
        if container.exit_code is not None and container.state == "exited":
            return ContainerEnd(container.exit_code, container.error)
        ended = await self._runtime.wait(container.id)
        return ContainerEnd(ended.exit_code, ended.cause)

    def containers(self) -> Sequence[ContainerSummary]:
        """Describe this node's containers, including those that have ended."""
        return self._parts.resources.containers()

    def container(self, name: str) -> ContainerSummary | None:
        """Describe the container with exactly this name or ID; None if there is none."""
        return self._parts.resources.container(name)

    def container_config(self, container_id: ContainerID) -> ContainerConfig | None:
        """Return how a container was made."""
        return self._parts.resources.container_config(container_id)

    def container_directory(self, container_id: ContainerID) -> str:
        """Return the directory with the files of a container."""
        return self._parts.resources.container_directory(container_id)

    def container_logs(
        self, container: ContainerSummary, options: LogOptions
    ) -> AsyncIterator[LogRecord]:
        """Yield the output of a container."""
        if container.task_id:
            return self._parts.resources.lines(container.task_id, options)
        return self.standalone.logs(container.id, options)

    def expect_command(self) -> None:
        """Get ready for a user's command that may follow in a moment."""
        self.standalone.runtime.expect_process()

    async def begin_command(self, container_id: ContainerID, command: ExecCommand) -> Execution:
        """Begin a user's command in a container."""
        return await self.standalone.begin_command(container_id, command)

    async def connect_inside(self, container: ContainerSummary, port: int) -> socket.socket:
        """Connect to a TCP port of a container, as if from within it."""
        processes = self.standalone.runtime.processes
        return await connect_inside(container.id, container.pid, port, processes)

    def container_bytes(self) -> Mapping[ContainerID, int]:
        """Measure the writable layers of containers."""
        return self._parts.resources.container_bytes()

    async def connect_node(self, task: Task) -> NodeConnection:
        """Connect with the API of the other node that a task is on."""
        connector = self._managing().connector
        if connector is None:
            raise UnavailableError(f"node {task.node_id} is no longer in the swarm")
        return await connector.connect(task)

    async def connect_node_by_id(self, node_id: NodeID) -> NodeConnection:
        """Connect with the API of another node, which need not have a task."""
        connector = self._managing().connector
        if connector is None:
            raise UnavailableError(f"node {node_id} is no longer in the swarm")
        return await connector.connect_node(node_id)

    def share_reach(self, policy: KnownPolicy) -> None:
        """Pass on what the leader lets the containers of users reach."""
        self._parts.reach = policy

    @property
    def kept_logs(self) -> KeptLogs | None:
        """The logs of this node's removed tasks; the simulator has none."""
        return self._parts.resources.kept_logs

    @kept_logs.setter
    def kept_logs(self, kept_logs: KeptLogs) -> None:
        self._parts.resources.kept_logs = kept_logs

    def task_logs(
        self, task_ids: Sequence[TaskID], options: LogOptions
    ) -> AsyncIterator[tuple[Task, LogRecord]]:
        """Yield the output of tasks, each task's oldest lines first.

        Raises at the end if lines are missing.
        """
        manager = self._managing()
        tasks = [manager.control.tasks.get(task_id) for task_id in task_ids]
        return self._parts.read_task_logs(tasks, options)
