"""The node's agent: keeps a session with a manager, and connects all parts of the worker.

    dispatcher --messages--> TaskTable --instructions--> Runner --outcomes--> TaskTable
                                 |  reports
                                 +---------> WorkerDB, then Reporter --> dispatcher

Everything runs in one event loop. An event is processed at once, as the table never waits. A thread
writes the database. The table's instructions are carried out, and its reports sent, when they are
stored. Containers need neither this program nor a manager: after `close` or a crash they go on
running, and the next `run` adopts them.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog

from disk import jobthread
from overlay.api import Attachment
from proto.clock import Clock
from proto.errors import (
    DeniedError,
    DuplicateNodeError,
    NotFoundError,
    RemovedError,
    SwarmError,
    UnavailableError,
)
from proto.ids import ContainerID, ImageID, NodeID, TaskID, container_id_of
from proto.networking.networks import NetworkUpdate, PartsReader
from proto.objects import Driver, Mount, Node, NodeDescription, PortMode, ownership_of
from proto.sessions.assignments import Assignment, FileUpdate
from proto.sessions.logs import LogOptions, LogRecord
from proto.states import TaskState
from proto.system.waiting import Changes, closing
from proto.text import time_of_day
from worker.api import AssignmentMessage, CompleteAssignments, DispatcherAccess, StatusUpdate
from worker.backoff import Backoff
from worker.execution.apisockets import ApiSockets
from worker.execution.contents import FileContents
from worker.execution.db import WorkerDB
from worker.execution.listening import PortWatcher
from worker.execution.metering import Measure, UsageMeter, unknown
from worker.execution.reporter import Reporter
from worker.execution.runner import Runner
from worker.execution.taskimages import FetchStored, Images
from worker.execution.waits import NO_TASK, SHOWN_SECONDS
from worker.images.api import Image
from worker.network.following import NetworkFollower
from worker.network.holding import HeldAssignments
from worker.network.networking import NOBODY as NO_GUESTS
from worker.network.networking import ContainerNetworks
from worker.network.peerwatch import PeerWatch
from worker.proxy.proxying import NodeProxy
from worker.runtime.api import Runtime
from worker.task.container import (
    PREPARED_LABEL,
    NodeFacts,
    Templates,
    expand_volume_mounts,
    full_name,
    named_volumes,
    prepared_from,
)
from worker.task.events import Event, Forget, Instruction, Report, ReportBug
from worker.task.machine import TaskMachine
from worker.task.phases import Phase
from worker.task.shutdown import due_stops
from worker.task.summary import ContainerSummary, summary_of
from worker.task.table import Remains, TaskTable
from worker.volume.holds import VolumeGate, lack_gate
from worker.volume.record import NOBODY
from worker.volume.store import VolumeStore

if TYPE_CHECKING:
    from worker.execution.runs import RunSessions

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

DATABASE = "worker.db"
DATABASE_THREAD = "swarm-tasks"
REMOVALS_MAX = 4
SAVE_RETRY_SECONDS = 5.0
# If a write takes longer, the agent continues without the disk, as with a full one.
SAVE_SECONDS_MAX = 5.0
# The time limit for a session with any manager; the dispatcher's client has a limit for each of
# them.
REGISTER_SECONDS_MAX = 90.0
# The longest pause between attempts. A new leader waits for twice three seconds until it marks a
# node as DOWN, so the node has to try again before that.
SESSION_PAUSE_SECONDS_MAX = 5.0


async def nobody() -> Mapping[ContainerID, Attachment]:
    """Return no guests."""
    return NO_GUESTS


class Agent:
    """This node's worker.

    The caller has to close `runtime`, `images`, `network` and `dispatcher` after `close`. The
    worker's state is in `<state_dir>/worker.db` and `<state_dir>/volumes`.

    Attributes:
        volumes: the node's volumes.
        meter: measures what tasks use, while the managers want to know it.
        peers: keeps traffic from the peers that this node cannot reach.
        node: this node as the managers last reported it; None before the first session.
        refusal: the reason why the managers will not accept this node again; "" if they may.
    """

    def __init__(
        self,
        state_dir: Path,
        node_id: NodeID,
        description: NodeDescription,
        *,
        runtime: Runtime,
        images: Images,
        network: ContainerNetworks,
        dispatcher: DispatcherAccess,
        clock: Clock,
        rng: random.Random,
        removed: Callable[[], None] = lambda: None,
        guests: Callable[[], Awaitable[Mapping[ContainerID, Attachment]]] = nobody,
        log_driver: Driver | None = None,
        measure: Measure = unknown,
        changed: Callable[[TaskID], None] = lambda _: None,
        fetch_stored: FetchStored | None = None,
        api_sockets: ApiSockets | None = None,
        proxy: NodeProxy | None = None,
        gate: Callable[[], VolumeGate] = lack_gate,
    ) -> None:
        """Create the agent; `run` starts it.

        `removed` is called after a container was removed, so that its image may be unused now.
        `changed` is called when a task has another state, or is gone.
        `guests` returns the containers without a task that are on networks of the cluster.
        `log_driver` is that of containers whose service names none. `measure` returns what a
        container uses. `fetch_stored` brings an image from the cluster's store. `api_sockets` has
        those of tasks with a service account. `proxy` is the node's HTTPS proxy. `gate` loads the
        node's replicated volumes.
        """
        self._proxy = proxy
        if proxy is not None:
            proxy.is_running = self._is_running
        self._api_sockets = api_sockets
        self._guests = guests
        self._removed = removed
        self._tell_changed = changed
        self._state_dir = state_dir
        self._node_id = node_id
        self._description = description
        self._runtime = runtime
        self._network = network
        self._dispatcher = dispatcher
        self._clock = clock
        self._rng = rng
        self.volumes = VolumeStore(state_dir)
        self.node: Node | None = None
        self.refusal = ""
        self.has_session = False
        self._has_adopted = False
        self._unstored_reports = 0
        self._table = TaskTable()
        self._changes: Changes[TaskID] = Changes()
        self._reporter = Reporter(node_id, dispatcher, rng, clock)
        self._without_session_since = 0.0
        self._session_reason = "no manager was contacted yet"
        self._facts = NodeFacts(
            id=node_id,
            hostname=description.hostname,
            platform=description.platform,
            log_driver=log_driver,
        )
        self._contents = FileContents()
        self._networks = NetworkFollower(self._follow_networks, self._table.count_starting)
        self._held = HeldAssignments(self._networks, self._obey, self._crashed)
        self.peers = PeerWatch(node_id, self._networks.follow, network.ping_peers, clock)
        self._ports = PortWatcher(self._networks, self._table.machines, self._take)
        self._runner = Runner(
            runtime=runtime,
            images=images,
            fetch_stored=fetch_stored,
            api_sockets=api_sockets,
            network=self._network,
            volumes=self.volumes,
            node=self._facts,
            clock=clock,
            emit=self._take,
            contents=self._contents,
            networks=self._networks,
            is_wanted=self._is_wanted,
            ports=self._ports,
            gate=gate,
            machines=self._table.machines,
        )
        self.gate = gate
        self.holds = self._runner.holds
        self.check_task = self._runner.check_task
        self.meter = UsageMeter(
            measure, self._running_tasks, partial(dispatcher.report_usage, node_id), clock
        )
        self._db: WorkerDB | None = None
        self._thread: jobthread.JobThread | None = None
        self._db_closing: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._saving: asyncio.TimerHandle | None = None
        self._loops: list[asyncio.Task[None]] = []
        self._ended: asyncio.Future[None] | None = None
        self._is_closing = False
        self._is_shutting_down = False
        self._halting: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Adopt running containers, and then work until `close`; this can be called once.

        Raises:
            RuntimeFailedError: the network or the container runtime does not work.
            InvariantViolationError: a bug that concerns more than a single task.
        """
        assert self._ended is None
        self._ended = asyncio.get_running_loop().create_future()
        try:
            await self._adopt()
            self._loops = [
                asyncio.create_task(self._keep_session()),
                asyncio.create_task(self._reporter.run()),
                asyncio.create_task(self.meter.run()),
                asyncio.create_task(self._ports.run()),
                asyncio.create_task(self.peers.run()),
            ]
            for loop in self._loops:
                loop.add_done_callback(self._loop_ended)
            await self._ended
        finally:
            await self.close()

    async def close(self) -> None:
        """Stop the agent. Containers go on running."""
        try:
            await self._halt()
            if self._db is not None:
                if self._db_closing is None:
                    self._db_closing = asyncio.create_task(self._close_db(self._db))
                await asyncio.shield(self._db_closing)
        finally:
            # Also if the caller is cancelled: what was begun goes on, and `leave` waits for it.
            if self._ended is not None and not self._ended.done():
                self._ended.set_result(None)

    async def leave(self) -> None:
        """Remove all containers of the cluster, as the node leaves it.

        `run` must have ended before, or never begun: an agent that is still starting would connect
        the containers that are removed here.

        Raises:
            RuntimeFailedError: some containers could not be removed. This may be called again.
        """
        assert self._ended is None or self._ended.done(), "the agent still runs"
        await self.close()
        try:
            db = await self._open_db()
            await self._remove_proxy()
            await self._network.close()  # An earlier attempt may have left it open.
            await self._network.start(frozenset(), self._node_id)
            await self._network.publish(())
            removed = await self._remove_containers()
            db.clear()
            log.info("node_left", node_id=self._node_id, containers_removed=removed)
        finally:
            await self.close()

    async def _remove_proxy(self) -> None:
        """Stop the proxy of a node that is no member any more, and must not keep its keys."""
        if self._proxy is not None:
            await self._proxy.remove()

    async def _halt(self) -> None:
        """Stop all loops and timers, and wait until running operations have ended."""
        if self._halting is None:
            self._is_closing = True
            self._changes.notify_all()
            self._halting = asyncio.create_task(self._halted())
        await asyncio.shield(self._halting)

    async def _halted(self) -> None:
        for timer in (self._timer, self._saving):
            if timer is not None:
                timer.cancel()
        for task in self._loops:
            task.cancel()
        await asyncio.gather(*self._loops, return_exceptions=True)
        self._held.discard()
        await self._networks.settle(SHOWN_SECONDS)
        await self._runner.close()
        if self._proxy is not None:
            await self._proxy.close()
        if self._api_sockets is not None:
            await self._api_sockets.close()
        log.info("agent_halted", node_id=self._node_id)

    async def _open_db(self) -> WorkerDB:
        """Open the database, in the thread that will also write it."""
        thread = self._thread = jobthread.start_job_thread(
            DATABASE_THREAD, asyncio.get_running_loop()
        )
        path, wall = self._state_dir / DATABASE, self._clock.wall()
        opening = asyncio.create_task(
            thread.run(lambda: WorkerDB(path, wall=wall, submit=self._write))
        )
        try:
            self._db, self._db_closing = await asyncio.shield(opening), None
        except asyncio.CancelledError:
            # `close`, which comes next, has to close it, unless the disk hangs.
            await asyncio.wait([opening], timeout=SAVE_SECONDS_MAX)
            if opening.done():
                self._db, self._db_closing = opening.result(), None
            raise
        return self._db

    async def _close_db(self, db: WorkerDB) -> None:
        """Write all remaining changes, and end the thread, unless it hangs."""
        assert self._thread is not None
        stored = asyncio.Event()
        db.when_stored(stored.set)
        await stored.wait()
        try:
            async with asyncio.timeout(SAVE_SECONDS_MAX):
                await self._thread.run(db.close)
        except TimeoutError:
            log.error("worker_db_not_closed", error=db.fault)  # noqa: TRY400 -- the disk's fault, no trace needed
        else:
            await self._thread.close()

    def _write(
        self, job: Callable[[], None], report: Callable[[BaseException | None], None]
    ) -> None:
        """Let the thread write the database; if that takes too long, continue without the disk."""
        assert self._db is not None
        assert self._thread is not None
        loop = asyncio.get_running_loop()
        timer = loop.call_later(SAVE_SECONDS_MAX, self._do_without_disk, self._db)

        def ended(error: BaseException | None) -> None:
            timer.cancel()
            report(error)
            self._plan_saving()

        self._thread.submit(job, ended)

    def _do_without_disk(self, db: WorkerDB) -> None:
        db.give_up(SAVE_SECONDS_MAX)
        self._plan_saving()

    async def _remove_containers(self) -> int:
        containers = [
            c for c in await self._runtime.list_containers() if PREPARED_LABEL in c.labels
        ]
        room = asyncio.Semaphore(REMOVALS_MAX)

        async def remove(container_id: ContainerID) -> None:
            async with room:
                await self._runner.purge(container_id)

        results = await asyncio.gather(
            *(remove(container.id) for container in containers), return_exceptions=True
        )
        for error in results:
            if isinstance(error, BaseException):
                raise error
        return len(containers)

    async def logs(self, task_id: TaskID, options: LogOptions) -> AsyncGenerator[LogRecord]:
        """Yield the output of a task's container; there is none if it never had one.

        With `follow` this also waits for a container that is still being created.

        Raises:
            NotFoundError: the task is not on this node.
        """
        if task_id not in self._table.machines:
            raise NotFoundError("task", task_id)
        while not self._has_container(task_id):
            if not options.follow or self._is_over(task_id):
                return
            await self.task_changed(task_id)
        async with closing(self._runtime.logs(container_id_of(task_id), options)) as records:
            async for record in records:
                yield record

    def has_task(self, task_id: TaskID) -> bool:
        """Tell whether a task is on this node."""
        return task_id in self._table.machines

    @property
    def runs(self) -> RunSessions:
        """The clients of the tasks of `swarm run`."""
        return self._runner.runs

    def note_signal(self, container_id: ContainerID) -> None:
        """Record that a user signals a task's container, whose exit is then not its own choice."""
        for task_id, machine in self._table.machines.items():
            if container_id_of(task_id) == container_id:
                machine.may_be_signalled = True

    def task_changed(self, task_id: TaskID) -> asyncio.Future[None]:
        """Return a future that is done at the task's next change after this call."""
        return self._changes.next(task_id)

    def _has_container(self, task_id: TaskID) -> bool:
        machine = self._table.machines.get(task_id)
        return machine is not None and machine.prepared is not None

    def _is_wanted(self, task_id: TaskID) -> bool:
        machine = self._table.machines.get(task_id)
        if self._is_closing or machine is None or not machine.is_assigned:
            return False
        return machine.assignment.task.desired_state <= TaskState.RUNNING

    def _is_over(self, task_id: TaskID) -> bool:
        machine = self._table.machines.get(task_id)
        return self._is_closing or machine is None or machine.status.state.is_terminal

    def container_counts(self) -> tuple[int, int]:
        """Return the numbers of running containers and of others."""
        machines = [m for m in self._table.machines.values() if m.prepared is not None]
        running = sum(machine.has_process for machine in machines)
        return running, len(machines) - running

    def containers(
        self, find_images: Callable[[set[ImageID]], Iterable[Image]], name: str | None = None
    ) -> tuple[ContainerSummary, ...]:
        """Return this node's containers, including those that have ended and are kept.

        Args:
            find_images: returns those of the node's images that have some IDs.
            name: the exact name or ID of the only one that is wanted.
        """
        machines = [
            machine
            for machine in self._table.machines.values()
            if name is None
            or name in {container_id_of(machine.task_id), full_name(machine.assignment)}
        ]
        ids = {machine.prepared.image_id for machine in machines if machine.prepared is not None}
        images = {image.id: image.config for image in find_images(ids)}
        found = (summary_of(machine, images, self._facts) for machine in machines)
        return tuple(summary for summary in found if summary is not None)

    def container_of(
        self, task_id: TaskID, resolve: Callable[[str], Image]
    ) -> ContainerSummary | None:
        """Return a task's container; None if there is none. `resolve` finds an image by its ID."""
        machine = self._table.machines.get(task_id)
        if machine is None or machine.prepared is None:
            return None
        image_id = machine.prepared.image_id
        try:
            images = {image_id: resolve(image_id).config}
        except NotFoundError:
            images = {}  # It was removed by force.
        return summary_of(machine, images, self._facts)

    @property
    def knows_all_containers(self) -> bool:
        """Whether the agent knows the tasks of all containers that an earlier one has left.

        It knows none before it has adopted them. If its database was damaged, some are unknown
        until a manager has sent the node's tasks.
        """
        return self._has_adopted and not self._table.has_unknown_containers

    @property
    def has_adopted(self) -> bool:
        """Whether the agent has taken over the containers of an earlier one."""
        return self._has_adopted

    @property
    def has_reported(self) -> bool:
        """Whether the managers have stored the newest status of each task."""
        return self._reporter.is_idle and not self._unstored_reports

    @property
    def tasks(self) -> Collection[TaskMachine]:
        """The machines of this node's tasks, for reading."""
        return self._table.machines.values()

    def _is_running(self, task_id: TaskID) -> bool:
        machine = self._table.machines.get(task_id)
        return machine is not None and machine.phase is Phase.RUNNING

    def healthy_tasks(self) -> frozenset[TaskID]:
        """Return the tasks that run, and have not been told to stop."""
        return frozenset(one.task_id for one in self.tasks if one.phase is Phase.RUNNING)

    @property
    def is_halted(self) -> bool:
        """Whether it takes no further orders."""
        return self._is_closing

    def shut_down(self, waited_seconds: float) -> None:
        """Take no new tasks, and stop those that are due after waiting so long for the managers."""
        self._is_shutting_down = True
        if self._has_adopted:
            due = due_stops(self.tasks, waited_seconds)
            if any(one != self._table.machines[one.task.id].assignment for one in due.updated):
                self._take(due)

    def _running_tasks(self) -> list[TaskID]:
        return [one.task_id for one in self._table.machines.values() if one.has_process]

    def list_processes(self) -> list[tuple[Assignment, int]]:
        """Return each task with the PID of its container, or 0 if that does not run."""
        machines = self._table.machines.values()
        return [(m.assignment, m.pid if m.has_process else 0) for m in machines]

    def held_tcp_ports(self) -> dict[int, str]:
        """Return the TCP ports that tasks publish in host mode, with their containers' IDs."""
        return {
            port.published_port: container_id_of(machine.task_id)[:12]
            for machine in self._table.machines.values()
            for port in (machine.ports if machine.is_holding_ports else ())
            if port.protocol == "tcp" and port.publish_mode is PortMode.HOST
        }

    def running_containers(self) -> frozenset[ContainerID]:
        """Return the IDs of the containers with a running process."""
        machines = self._table.machines.values()
        return frozenset(container_id_of(m.task_id) for m in machines if m.has_process)

    def images_in_use(self) -> Mapping[ImageID, tuple[ContainerID, ...]]:
        """Return, for each image in use, its containers, including those being created."""
        uses: dict[ImageID, list[ContainerID]] = {}
        held = self._runner.images_held
        for machine in self._table.machines.values():
            container_id = container_id_of(machine.task_id)
            if machine.prepared is not None and machine.prepared.image_id:
                held[container_id] = machine.prepared.image_id
        for container_id, image_id in sorted(held.items()):
            uses.setdefault(image_id, []).append(container_id)
        return {image_id: tuple(ids) for image_id, ids in uses.items()}

    def volumes_in_use(self, only: str = "") -> Mapping[str, tuple[ContainerID, ...]]:
        """Return the containers of each volume in use. Those in a task history hold none.

        With `only`, the result is complete just for the volume of that name.
        """
        uses: dict[str, list[ContainerID]] = {}
        ended = {NOBODY}
        for machine in self._table.machines.values():
            if machine.status.state.is_terminal and not machine.has_process:
                ended.add(container_id_of(machine.task_id))
            elif any(
                mount.type == "volume" and (only in {"", mount.source} or "{{" in mount.source)
                for mount in machine.assignment.spec.task.container.mounts
            ):
                templates = Templates(machine.assignment, self._facts)
                for name in sorted(named_volumes(machine.assignment, templates)):
                    uses.setdefault(name, []).append(container_id_of(machine.task_id))
        for name, owner in self.volumes.map_owners(only).items():
            if owner not in ended:
                uses.setdefault(name, []).append(owner)
        return {name: tuple(ids) for name, ids in uses.items()}

    def list_volume_mounts(self, kind: str = "volume") -> Iterator[tuple[TaskMachine, Mount]]:
        """Yield each mount of a named volume, or another kind, with its task, also if it ended."""
        for machine in self._table.machines.values():
            templates = Templates(machine.assignment, self._facts)
            for mount in expand_volume_mounts(machine.assignment, templates, kind):
                yield machine, mount

    def assignments(self) -> Mapping[ContainerID, Assignment]:
        """Return the assignment of each container, including those that have ended."""
        return {
            container_id_of(machine.task_id): machine.assignment
            for machine in self._table.machines.values()
            if machine.prepared is not None
        }

    # --- start ---

    async def _adopt(self) -> None:
        db = await self._open_db()
        containers = await self._runtime.list_containers()
        await self._remove_orphaned_volumes({container.id for container in containers})
        live = frozenset(c.id for c in containers if c.state in {"created", "running"})
        stored = db.load()
        await self._adopt_ownerships(
            [entry for entry, _ in stored if container_id_of(entry.task.id) in live]
        )
        with self._runner.waits.on(NO_TASK, "the kernel to list the containers' networks"):
            attachments = await self._network.start(live, self._node_id, await self._guests())
        if self._proxy is not None:
            await self._proxy.adopt()
        remains: dict[ContainerID, Remains] = {}
        for container in containers:
            if PREPARED_LABEL in container.labels:
                attachment = attachments.get(container.id)
                address = "" if attachment is None else attachment.address
                prepared = prepared_from(container.labels, address)
                remains[container.id] = Remains(container=container, prepared=prepared)
        log.info("agent_started", node_id=self._node_id, tasks=len(stored), containers=len(remains))
        self._plan_saving()
        for assignment, _ in stored:
            container_id = container_id_of(assignment.task.id)
            if container_id in live:
                self._runner.resume_dns(assignment)
            else:
                self._runner.release_volumes(container_id)
        instructions = self._table.adopt(stored, remains, self._clock.monotonic())
        self._has_adopted = True
        self._follow(instructions)

    async def _adopt_ownerships(self, running: Iterable[Assignment]) -> None:
        """Restore the isolation and the API sockets of running tasks."""
        callers = []
        for assignment in running:
            self._runner.confine(assignment)
            if ownership_of(assignment.spec.task).api_account:
                callers.append(assignment.task.id)
        if self._api_sockets is not None:
            await self._api_sockets.adopt(callers)

    async def _remove_orphaned_volumes(self, existing: Collection[ContainerID]) -> None:
        """Remove anonymous volumes without a container, which a killed daemon has left.

        This has to happen before containers are created again, as their volumes have the same
        owner.
        """
        if self.volumes.has_rests():
            # The deletion of files may take long.
            await asyncio.to_thread(self.volumes.sweep)
        for volume in self.volumes.all():
            if volume.owner == NOBODY or volume.owner in existing:
                continue
            from worker.trash.store import discard_anonymous  # noqa: PLC0415 -- only then

            try:
                await jobthread.begin(partial(discard_anonymous, self.volumes, volume.name))
            except SwarmError as error:
                log.warning("volume_not_removed", volume=volume.name, error=error.message)
            else:
                log.info("orphaned_volume_removed", volume=volume.name)

    # --- sessions ---

    async def _keep_session(self) -> None:
        backoff = Backoff(self._rng, seconds_max=SESSION_PAUSE_SECONDS_MAX)
        while True:
            self._without_session_since = self._without_session_since or self._clock.wall()
            try:
                await self._one_session(backoff)
            except DuplicateNodeError as error:
                self.refusal = error.message
                log.error("node_is_elsewhere", node_id=self._node_id, error=error.message)  # noqa: TRY400 -- as below
            except UnavailableError as error:
                self._session_reason = error.message
                log.warning("session_lost", node_id=self._node_id, error=error.message)
            except TimeoutError:
                self._session_reason = "no manager responded"
                log.warning("session_lost", node_id=self._node_id, error="no manager responded")
            except RemovedError as error:
                backoff.slow_down()
                self.refusal = error.message
                log.error("node_removed", node_id=self._node_id, error=error.message)  # noqa: TRY400 -- as below
                # Other nodes run this node's tasks by now, and no manager will tell it to stop
                # them.
                self._held.discard()
                self._obey(CompleteAssignments(()))
                await self._remove_proxy()
            except DeniedError as error:
                backoff.slow_down()
                self._session_reason = error.message
                log.error("session_denied", node_id=self._node_id, error=error.message)  # noqa: TRY400 -- the manager's answer, no trace needed
            except SwarmError as error:
                self._session_reason = error.message
                log.error("session_refused", node_id=self._node_id, error=error.message)  # noqa: TRY400 -- the manager's answer, no trace needed
            except Exception:
                log.exception("session_crashed", node_id=self._node_id)
            else:
                log.info("session_ended", node_id=self._node_id)
            self.has_session = False
            self.peers.set_leader(is_reached=False)
            self._reporter.pause()
            await asyncio.sleep(backoff.next_seconds())

    async def _one_session(self, backoff: Backoff) -> None:
        status = None if self._proxy is None else self._proxy.status
        description = msgspec.structs.replace(self._description, proxy=status)
        async with asyncio.timeout(REGISTER_SECONDS_MAX):
            self.node = await self._dispatcher.register(self._node_id, description)
        self.refusal = ""
        self.has_session = True
        self.peers.set_leader(is_reached=True)
        self._without_session_since = 0.0
        self._contents.begin_session()
        log.info("session_opened", node_id=self._node_id)
        self._reporter.open()
        parts = PartsReader()
        async with closing(self._dispatcher.assignments(self._node_id)) as messages:
            async for message in messages:
                backoff.reset()
                if isinstance(message, NetworkUpdate):
                    if (update := parts.take(message)) is not None:
                        self.peers.follow(update)
                elif isinstance(message, FileUpdate):
                    await self._contents.update(message)
                else:
                    await self._contents.complete()
                    self._held.add(message)

    async def _follow_networks(self, update: NetworkUpdate) -> None:
        """Apply an update of the cluster's networks to the kernel, the resolver and the proxy.

        If the kernel refuses a change, it is tried again with the next update; tasks go on running.
        """

        async def confirm(busy: Sequence[TaskID]) -> None:
            applied = partial(self._dispatcher.networks_applied, self._node_id, update.version)
            if self.has_session:  # The next one begins with an update, which is confirmed in turn.
                await (applied(busy) if busy else applied())

        failure = ""
        try:
            with self._runner.waits.on(NO_TASK, "the kernel to change the cluster's networks"):
                # The resolver's process gets this too, and must not see the certificates' keys.
                await self._network.update(msgspec.structs.replace(update, proxy=None))
        except SwarmError as error:
            failure = error.message
            log.warning("networks_not_followed", version=update.version, reason=failure)
        try:
            if self._proxy is not None and not self._is_closing:
                await self._proxy.follow(update, confirm, failure)
            elif not failure:
                await confirm(())
        except SwarmError as error:
            log.warning("networks_not_followed", version=update.version, reason=error.message)

    def _follow_amendments(self, message: AssignmentMessage) -> None:
        for assignment in (
            message.assignments if isinstance(message, CompleteAssignments) else message.updated
        ):
            machine = self._table.machines.get(assignment.task.id)
            if machine is not None and (machine.has_process or machine.status.running_at):
                self._runner.adopt_volumes(assignment)
            if machine is not None and machine.has_process:
                old, new = (ownership_of(a.spec.task) for a in (machine.assignment, assignment))
                if old.collection != new.collection:
                    self._runner.confine(assignment)

    def _obey(self, message: AssignmentMessage) -> None:
        self._follow_amendments(message)
        self._store(message)
        if self._is_shutting_down:
            message = _only_known(message, self._table.machines)
        self._take(message)

    def _store(self, message: AssignmentMessage) -> None:
        assert self._db is not None
        match message:
            case CompleteAssignments(assignments=assignments):
                log.info("assignments_completed", tasks=len(assignments))
                self._db.replace(assignments)
            case _:
                log.info(
                    "assignments_changed",
                    updated=len(message.updated),
                    removed=len(message.removed),
                )
                self._db.update(message.updated, message.removed)
        self._plan_saving()

    def _plan_saving(self) -> None:
        """Schedule the next attempt to write changes that could not be stored."""
        assert self._db is not None
        if self._db.fault and self._saving is None:
            loop = asyncio.get_running_loop()
            self._saving = loop.call_later(SAVE_RETRY_SECONDS, self._save_again)

    def _save_again(self) -> None:
        assert self._db is not None
        self._saving = None
        if not self._is_closing:
            self._db.retry()
            self._plan_saving()

    def troubles(self) -> tuple[str, ...]:
        """Return messages about problems of this node; its tasks are running all the same."""
        fault = self._db.fault if self._db is not None else ""
        session = self._session_trouble()
        found = [fault, session, self._reporter.trouble, *self._runner.awaited()]
        if session:
            # No manager can show these now.
            waiting = [one for one in self._table.machines.values() if one.awaited]
            found += [f"task {full_name(one.assignment)}: {one.awaited}" for one in waiting]
        return tuple(sentence for sentence in found if sentence)

    def _session_trouble(self) -> str:
        """Return a message if this node has no session with a manager; "" if it has one."""
        since = self._without_session_since
        if not since or self._clock.wall() - since < SHOWN_SECONDS:
            return ""
        return (
            f"waiting for a manager to accept this node since {time_of_day(since)} "
            f"({self._session_reason})"
        )

    # --- events and instructions ---

    def _take(self, event: Event) -> None:
        """Pass an event to the task table, and carry out its instructions."""
        if self._is_closing:
            return  # The next daemon will find the state of the containers itself.
        try:
            self._follow(self._table.handle(event, self._clock.monotonic()))
        except Exception as bug:  # noqa: BLE001 -- `run` raises it
            self._crashed(bug)

    def _tick(self) -> None:
        self._timer = None
        try:
            self._follow(self._table.tick(self._clock.monotonic()))
        except Exception as bug:  # noqa: BLE001 -- `run` raises it
            self._crashed(bug)

    def _crashed(self, bug: Exception) -> None:
        assert self._ended is not None
        if self._ended.done():
            log.error("agent_crashed_again", exc_info=bug)
        else:
            self._ended.set_exception(bug)

    def _loop_ended(self, loop: asyncio.Task[None]) -> None:
        """Stop the agent if one of its loops has ended because of a bug."""
        bug = None if loop.cancelled() else loop.exception()
        if isinstance(bug, Exception):
            self._crashed(bug)

    def _follow(self, instructions: list[Instruction]) -> None:
        """Store the reports in a list of instructions, and then carry out all of them in order."""
        assert self._db is not None
        self._changes.notify_all()
        updates = self._stamped([i for i in instructions if isinstance(i, Report)])
        if updates:
            self._db.put_statuses(updates)
            self._plan_saving()
        if instructions:
            self._unstored_reports += len(updates)
            self._db.when_stored(lambda: self._begin(updates, instructions))
        self._plan_tick()

    def _begin(self, updates: Collection[StatusUpdate], instructions: list[Instruction]) -> None:
        """Send stored reports and carry out instructions, unless the agent is stopping."""
        self._unstored_reports -= len(updates)
        if self._is_closing:
            return
        for update in updates:
            machine = self._table.machines.get(update.task_id)
            assignment = None if machine is None else machine.assignment
            self._reporter.add(update.task_id, update.status, assignment)
            self._tell_changed(update.task_id)
        if updates and self._proxy is not None:
            self._proxy.tasks_changed()
        for instruction in instructions:
            match instruction:
                case Report():
                    pass
                case Forget(task_id=task_id):
                    self._reporter.forget(task_id)
                    self._removed()
                    self._tell_changed(task_id)
                    log.info("task_forgotten", task_id=task_id)
                case ReportBug(task_id=task_id, story=story):
                    log.error("task_abandoned", task_id=task_id, story=story)
                case _:
                    self._runner.carry_out(instruction)

    def _stamped(self, reports: Iterable[Report]) -> tuple[StatusUpdate, ...]:
        """Return the newest status of each task, with its time."""
        newest: dict[TaskID, StatusUpdate] = {}
        for report in reports:
            log.info(
                "task_state_changed",
                task_id=report.task_id,
                state=report.status.state.name,
                err=report.status.err,
            )
            status = self._table.stamp(report, self._clock.wall())
            newest[report.task_id] = StatusUpdate(report.task_id, status)
        return tuple(newest.values())

    def _plan_tick(self) -> None:
        due = self._table.next_timer()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if due is not None:
            delay = max(0.0, due - self._clock.monotonic())
            self._timer = asyncio.get_running_loop().call_later(delay, self._tick)


def _only_known(message: AssignmentMessage, known: Collection[TaskID]) -> AssignmentMessage:
    """Leave out the assignments of new tasks."""
    if isinstance(message, CompleteAssignments):
        return CompleteAssignments(tuple(a for a in message.assignments if a.task.id in known))
    return msgspec.structs.replace(
        message, updated=tuple(a for a in message.updated if a.task.id in known)
    )
