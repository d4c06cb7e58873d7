"""Carries out the task table's instructions; each ends with an event.

This module makes no decisions about tasks. If an instruction fails, even by a bug in this code, the
result is its failure event with a message. So a problem of one task never affects others.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, assert_never
from weakref import WeakValueDictionary

import msgspec
import structlog

from disk import jobthread
from disk.concurrency import ConcurrencyLimit
from overlay.api import PublishedPort
from proto.access.collections import ROOT
from proto.clock import Clock
from proto.containers.hostaccess import host_access_of
from proto.errors import (
    ImageVolumesError,
    InvalidError,
    NotFoundError,
    ResourceExhaustedError,
    SwarmError,
    reason_of,
    with_message,
)
from proto.ids import ContainerID, ImageID, TaskID, container_id_of
from proto.objects import Ownership, RegistryAuth, ownership_of
from proto.parsing.names import clean_target
from proto.services.choices import FILE_SIGNAL, KEEP_VOLUMES, RUN_LABEL
from proto.sessions.assignments import ISOLATED_LABEL, FileContent
from proto.volumes.copies import is_copy
from worker.api import Assignment
from worker.execution.apisockets import ApiSockets
from worker.execution.contents import FileContents
from worker.execution.listening import PortWatcher, until_listening
from worker.execution.taskimages import FetchStored, Images, TaskImages
from worker.execution.waits import NO_TASK, SHOWN_SECONDS, Waits
from worker.images.api import Image, ImageConfig
from worker.network.following import NetworkFollower
from worker.network.networking import ContainerNetworks, NameSettings
from worker.network.reach.policy import Scope
from worker.runtime.api import (
    NEW_NAMESPACE,
    ContainerConfig,
    ContainerMount,
    Runtime,
    UserNamespace,
)
from worker.runtime.mounts.binds import check_sources
from worker.task.container import (
    NodeFacts,
    PlannedMount,
    Templates,
    check_kept_volumes,
    container_config,
    container_mount,
    named_places,
    named_volumes,
    node_network_of,
    places_of,
    planned_mounts,
    prepared_of,
    with_places,
)
from worker.task.events import (
    CancelPrepare,
    Detach,
    Detached,
    Event,
    Exited,
    FilesSwapped,
    Forget,
    HealthcheckDone,
    Instruction,
    Kill,
    PortsApplied,
    PortsFailed,
    Prepare,
    PrepareCancelled,
    Prepared,
    PrepareDone,
    PrepareFailed,
    PublishPorts,
    Remove,
    Removed,
    RemoveFailed,
    RemoveStray,
    Report,
    ReportBug,
    RunHealthcheck,
    Start,
    Started,
    StartFailed,
    StrayKept,
    SwapFiles,
    Wait,
    WaitFailed,
    Waiting,
)
from worker.task.files import drop_covered_mounts, file_ids_of, files_of, list_archive_targets
from worker.task.machine import TaskMachine
from worker.task.ownnames import list_own_links
from worker.task.ports import ports_of
from worker.volume.holds import VolumeGate, VolumeHolds, lack_gate
from worker.volume.store import VolumeStore

if TYPE_CHECKING:
    from worker.execution.runs import RunSessions

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_VOLUME_LOOK_SECONDS = 1.0

# How many containers are created at the same time. It is more than the number of cores, as this is
# mostly waiting for the runtime's processes.
PREPARATIONS_MAX = max(4, 2 * (os.cpu_count() or 1))
PUBLISH_ATTEMPTS_MAX = 3
PUBLISH_PAUSE_SECONDS = 0.1
BATCH_SECONDS_PER_PORT, BATCH_SECONDS_MAX = 0.005, 1.0
HEALTHCHECK_OUTPUT_CHARACTERS_MAX = 4096
HEALTHCHECK_NOT_RUN = -1
NOT_SWAPPED = "cannot swap its secrets and configs, so the task is replaced"
CONTENT_KEPT = "keeps its previous secrets and configs because the new ones are invalid"


class Runner:
    """Runs instructions.

    Args:
        emit: called with the event that each instruction ends with; it never blocks.

    Attributes:
        waits: what this node is waiting for.
        holds: the volumes for which new tasks wait.
    """

    def __init__(
        self,
        *,
        runtime: Runtime,
        images: Images,
        network: ContainerNetworks,
        volumes: VolumeStore,
        node: NodeFacts,
        clock: Clock,
        emit: Callable[[Event], None],
        contents: FileContents,
        networks: NetworkFollower,
        fetch_stored: FetchStored | None = None,
        api_sockets: ApiSockets | None = None,
        is_wanted: Callable[[TaskID], bool] = lambda _: True,
        ports: PortWatcher | None = None,
        gate: Callable[[], VolumeGate] = lack_gate,
        machines: Mapping[TaskID, TaskMachine] | None = None,
    ) -> None:
        """Begin without running instructions.

        `networks` applies what the managers say of networks, for which new containers wait.
        `is_wanted` tells whether a task is still to run. `gate` loads the replicated volumes.
        """
        self._machines = {} if machines is None else machines
        self._is_wanted = is_wanted
        self._is_closed = False
        self._ports = ports
        self._gate = gate
        self._api_sockets = api_sockets
        self._networks = networks
        self._runtime = runtime
        self._network = network
        self._volumes = volumes
        self._node = node
        self._clock = clock
        self._emit = emit
        self._contents = contents
        self.waits = Waits(clock, self._note_wait)
        self.holds = VolumeHolds()
        self._images = TaskImages(images, contents, self.waits, clock, fetch_stored)
        self._limit = ConcurrencyLimit(PREPARATIONS_MAX)
        self._working: set[asyncio.Task[None]] = set()
        self._watching: set[asyncio.Task[None]] = set()
        self._awaited: dict[TaskID, asyncio.Future[Any]] = {}
        self._cancelled: set[TaskID] = set()
        self._locks: WeakValueDictionary[ContainerID, asyncio.Lock] = WeakValueDictionary()
        self._images_held: dict[TaskID, ImageID] = {}
        self._swaps: WeakValueDictionary[TaskID, asyncio.Task[None]] = WeakValueDictionary()

    def awaited(self) -> tuple[str, ...]:
        """Return messages about what this node is waiting for, apart from its tasks."""
        return self.waits.sentences()

    def _note_wait(self, task_id: TaskID, sentence: str) -> None:
        self._emit(Waiting(task_id, sentence))

    @property
    def images_held(self) -> dict[ContainerID, ImageID]:
        """Return the images of containers that are being created."""
        return {container_id_of(task_id): image for task_id, image in self._images_held.items()}

    def carry_out(self, instruction: Instruction) -> None:  # noqa: C901, PLR0912 -- a table
        """Begin to carry out an instruction; the agent itself handles `Report` and `Forget`."""
        match instruction:
            case Prepare():
                self._work(self._prepare(instruction))
            case CancelPrepare(task_id=task_id):
                self._cancel_preparation(task_id)
            case Start():
                self._work(self._start(instruction))
            case Wait():
                self._watch(self._wait(instruction))
            case Kill():
                self._work(self._kill(instruction))
            case RunHealthcheck():
                self._watch(self._check_health(instruction))
            case SwapFiles():
                self._begin_swap(instruction)
            case Detach():
                self._work(self._detach(instruction))
            case Remove():
                self._work(self._remove(instruction))
            case RemoveStray():
                self._work(self._remove_stray(instruction))
            case PublishPorts():
                self._work(self._publish(instruction.ports))
            case Report() | Forget() | ReportBug():
                raise AssertionError(instruction)
            case _:
                assert_never(instruction)

    async def close(self) -> None:
        """Cancel operations that only wait, and finish those that change the machine."""
        self._is_closed = True
        for task_id in list(self._awaited):
            self._cancel_preparation(task_id)
        for task in self._watching:
            task.cancel()
        await asyncio.gather(*self._watching, *self._working, return_exceptions=True)

    async def purge(self, container_id: ContainerID) -> None:
        """Remove a container, its network attachment and its anonymous volumes.

        Raises:
            SwarmError: a part could not be removed. This may be called again.
        """
        what = f"container {container_id[:12]} to be removed"
        with self.waits.on(NO_TASK, what):
            await self._purge(container_id)

    async def _purge(self, container_id: ContainerID) -> None:
        async with self._lock(container_id):
            await self._runtime.remove(container_id)
            await self._network.detach(container_id)
            if self._volumes.has_mounts(container_id):
                await jobthread.begin(partial(self._volumes.release, container_id))
            for volume in self._volumes.owned_by(container_id):
                from worker.trash.store import discard_anonymous  # noqa: PLC0415 -- only then

                # A plugin, or the deletion of files, may take long.
                await jobthread.begin(partial(discard_anonymous, self._volumes, volume.name))

    def adopt_volumes(self, assignment: Assignment) -> None:
        """Give the anonymous volumes of a started container the names that its spec now has."""
        if not any(m.volume_labels for m in assignment.spec.task.container.mounts):
            return
        container_id, templates = (
            container_id_of(assignment.task.id),
            Templates(assignment, self._node),
        )
        try:
            for mount in planned_mounts(assignment, ImageConfig(), templates):
                if mount.volume is not None and not self._volumes.exists(mount.volume.name):
                    self._volumes.adopt(
                        mount.volume, ownership_of(assignment.spec.task), container_id
                    )
        except (SwarmError, OSError) as error:  # The next task tries again.
            log.warning("volumes_not_adopted", task_id=assignment.task.id, reason=reason_of(error))

    def release_volumes(self, container_id: ContainerID) -> None:
        """Begin to give back the volumes that were mounted for a container without processes.

        The container itself may stay for days, and another node may need its volumes. If the daemon
        ends meanwhile, the next one does it.
        """
        if self._volumes.has_mounts(container_id):
            self._watch(self._release_volumes(container_id))

    async def _release_volumes(self, container_id: ContainerID) -> None:
        async with self._lock(container_id):
            if self._volumes.has_mounts(container_id):
                await jobthread.begin(partial(self._volumes.release, container_id))

    def _lock(self, container_id: ContainerID) -> asyncio.Lock:
        """Return the lock that keeps the creation and the removal of a container apart."""
        lock = self._locks.get(container_id)
        if lock is None:
            lock = self._locks[container_id] = asyncio.Lock()
        return lock

    async def check_task(
        self, assignment: Assignment, auth: RegistryAuth | None = None, *, needs_image: bool = True
    ) -> None:
        """Check the bind mounts of a task that is not assigned yet, and fetch its image.

        Raises:
            SwarmError: this node would reject the task.
        """
        try:
            planned = planned_mounts(assignment, ImageConfig(), Templates(assignment, self._node))
            mounts = [container_mount(mount, None) for mount in planned if mount.volume is None]
            await jobthread.begin(partial(check_sources, mounts))
            if needs_image:
                await self._images.fetch_ahead(assignment, auth)
        except SwarmError as error:
            message = f"service {assignment.spec.name} could not start: {error.message}"
            raise with_message(error, message) from error

    # --- preparing ---

    async def _prepare(self, instruction: Prepare) -> None:
        task_id = instruction.task_id
        try:
            done = await _attempt(self._prepared(instruction), "preparing it")
        except _WorkFailedError as failure:
            error = failure.__cause__
            paths = error.paths if isinstance(error, ImageVolumesError) else None
            self._emit(PrepareFailed(task_id, failure.sentence, paths))
        except asyncio.CancelledError:
            if task_id not in self._cancelled:
                raise
            self._emit(PrepareCancelled(task_id))
        else:
            self._emit(done)
        finally:
            self._cancelled.discard(task_id)
            self._images_held.pop(task_id, None)

    async def _prepared(self, instruction: Prepare) -> PrepareDone:
        assignment = instruction.assignment
        task_id = assignment.task.id
        known = self._networks.followed
        found = self._images.at_once(assignment)
        if found is None:
            image, pull_error = await self._cancellable(task_id, self._images.fetched(assignment))
        else:
            image, pull_error = found
        self._images_held[task_id] = image.id
        check_kept_volumes(assignment, image.config)
        file_ids = file_ids_of(assignment)
        with self.waits.on(task_id, "its secrets and configs from a manager"):
            contents = await self._cancellable(task_id, self._contents.get(file_ids))
        if self.holds:
            names = named_volumes(assignment, Templates(assignment, self._node))
            with self.waits.on(task_id, "a backup or restore of its volume"):
                await self._cancellable(task_id, self.holds.wait_until_free(names))
        for name in assignment.task.existing_volumes:
            if not self._volumes.exists(name):
                with self.waits.on(task_id, f"volume {name}, which is missing on this node"):
                    await self._cancellable(task_id, self._wait_for_volume(name))
        if replicas := self._list_replicas(assignment):
            with self.waits.on(task_id, "this node to own its replicated volume, with a lease"):
                await self._cancellable(task_id, self._gate().wait_for_volumes(task_id, replicas))
        async with self._entered(task_id):
            if task_id in self._cancelled:
                raise asyncio.CancelledError
            if instruction.is_anew:
                with self.waits.on(task_id, "the leftovers of its container to be removed"):
                    await self.purge(container_id_of(task_id))
            with self.waits.on(task_id, "its previous container to be removed"):
                lock = self._lock(container_id_of(task_id))
                await lock.acquire()
            try:
                prepared = await self._made(assignment, image, contents)
            finally:
                lock.release()
        if places_of(assignment.task):
            # It can find the services that were there before it. Nobody else waits meanwhile.
            await self._networks.reach(known, SHOWN_SECONDS)
        await self._networks.reach_targets(container_id_of(task_id), SHOWN_SECONDS)
        return PrepareDone(task_id, prepared, pull_error)

    async def _wait_for_volume(self, name: str) -> None:
        """Wait instead of creating an empty one. The leader replaces the task once it knows."""
        while not self._volumes.exists(name):  # noqa: ASYNC110 -- a disk may be mounted by hand
            await asyncio.sleep(_VOLUME_LOOK_SECONDS)

    def _list_replicas(self, assignment: Assignment) -> list[str]:
        if not assignment.spec.task.container.mounts:
            return []
        names = named_volumes(assignment, Templates(assignment, self._node))
        return self._volumes.list_replica_ids(names)

    @asynccontextmanager
    async def _entered(self, task_id: TaskID) -> AsyncIterator[None]:
        """Wait until this container may be created, as only a few are at the same time."""
        async with AsyncExitStack() as stack:
            with self.waits.on(task_id, f"{PREPARATIONS_MAX} other containers to be created"):
                await stack.enter_async_context(self._limit.acquired())
            yield

    async def _cancellable[T](self, task_id: TaskID, work: Coroutine[Any, Any, T]) -> T:
        """Await an operation that may take long, and that `CancelPrepare` can cancel."""
        if task_id in self._cancelled:
            work.close()
            raise asyncio.CancelledError
        waiting = asyncio.ensure_future(work)
        self._awaited[task_id] = waiting
        try:
            return await waiting
        finally:
            waiting.cancel()
            del self._awaited[task_id]

    async def _made(
        self, assignment: Assignment, image: Image, contents: Mapping[str, FileContent]
    ) -> Prepared:
        container_id = container_id_of(assignment.task.id)
        self._runtime.expect_process()
        if not all(one.addresses for one in places_of(assignment.task)):
            with self.waits.on(assignment.task.id, "its network configuration"):
                places = await self._network.place(container_id, places_of(assignment.task))
            assignment = with_places(assignment, places)
        templates = Templates(assignment, self._node)
        planned = planned_mounts(assignment, image.config, templates)
        planned = drop_covered_mounts(assignment, planned)
        task_id = assignment.task.id
        with self.waits.on(task_id, "its network to be created"):
            own = None
            access = host_access_of(assignment.spec.task.container.labels)
            if node_network_of(assignment.task) != "host" and not access.has_host_ids:
                own = await self._runtime.make_namespaces(container_id)
            netns_path, address = await self._connected(assignment, container_id, own)
        if ISOLATED_LABEL in assignment.spec.labels and netns_path != NEW_NAMESPACE:
            await _isolate(assignment, netns_path)
        if replicas := self._list_replicas(assignment):
            await self._gate().fence_task(task_id, netns_path, replicas)
        prepared = prepared_of(
            assignment.spec.task.container,
            image.config,
            image_id=image.id,
            address=address,
        )
        gateway = self._network.gateway
        config = container_config(
            assignment,
            image,
            self._node,
            prepared,
            netns_path=netns_path,
            mounts=(
                *await self._mounts(planned, container_id, assignment),
                *self._api_mounts(assignment),
            ),
            node_address=str(gateway.ip) if netns_path and gateway is not None else "127.0.0.1",
            user_namespace=own,
        )
        await _check_data_version(assignment, config)
        files = files_of(assignment, contents, templates, config.env)

        async def create() -> None:
            what = "the container runtime, or the disk, to create its container"
            with self.waits.on(task_id, what):
                await self._runtime.create(config, files)

        # If the daemon ends in between, the next one makes the container again.
        if any(map(_is_of_links, config.sysctls)):
            # The runtime applies these settings to the links that are there.
            await self._joined(assignment, container_id)
            await create()
        else:
            await _all_of(create(), self._joined(assignment, container_id))
        return prepared

    async def _connected(
        self, assignment: Assignment, container_id: ContainerID, own: UserNamespace | None
    ) -> tuple[str, str]:
        """Connect a container to the node's bridge; return its network namespace and address."""
        alone = node_network_of(assignment.task)
        if alone:
            return "" if alone == "host" else NEW_NAMESPACE, ""
        numbers = {(one.protocol, one.published_port) for one in ports_of(assignment)}
        wanted = frozenset(key for key in numbers if key[1])
        if wanted:
            await self._network.refuse_taken(wanted)
        self.confine(assignment)
        attachment = await self._network.attach(
            container_id, namespace=own.network_path if own is not None else ""
        )
        return attachment.netns_path, attachment.address

    def confine(self, assignment: Assignment) -> None:
        """Tell the networks whose task it is, before it is connected or adopted."""
        task, ownership = assignment.task, ownership_of(assignment.spec.task)
        if ownership.collection != ROOT:
            self._network.confine(container_id_of(task.id), ownership.collection)
        if not ownership.reaches_nodes:
            scope = Scope(ownership.collection, task.service_id)
            self._network.fence(container_id_of(task.id), scope)

    async def _joined(self, assignment: Assignment, container_id: ContainerID) -> None:
        """Connect a container to the cluster's networks."""
        places = named_places(assignment)
        if not places:
            return
        with self.waits.on(assignment.task.id, "its networks to be created"):
            await self._network.attach(container_id, places, _name_settings(assignment))

    def resume_dns(self, assignment: Assignment) -> None:
        """Keep answering the DNS queries of a task that an earlier daemon has started."""
        places = named_places(assignment)
        names = _name_settings(assignment) if places else NameSettings()
        self._network.resume_dns(container_id_of(assignment.task.id), places, names)

    def _api_mounts(self, assignment: Assignment) -> tuple[ContainerMount, ...]:
        if not ownership_of(assignment.spec.task).api_account:
            return ()
        if self._api_sockets is None:
            raise InvalidError("this node cannot give tasks an API socket")
        return (self._api_sockets.open(assignment),)

    async def _close_api_socket(self, task_id: TaskID) -> None:
        if self._api_sockets is not None:
            await self._api_sockets.remove(task_id)

    async def _mounts(
        self, planned: Sequence[PlannedMount], container_id: ContainerID, assignment: Assignment
    ) -> tuple[ContainerMount, ...]:
        """Return a container's mounts with their sources; volumes are created if necessary."""
        ownership = ownership_of(assignment.spec.task)
        seeds = list_archive_targets(assignment, is_seed=True)
        is_project = KEEP_VOLUMES in assignment.spec.task.container.labels

        def mounts() -> tuple[ContainerMount, ...]:
            named = (mount.add_origin(f"service {assignment.spec.name}") for mount in planned)
            return tuple(
                self._mounted(mount, container_id, ownership, seeds, is_project=is_project)
                for mount in named
            )

        if any(one.volume is not None and self._volumes.is_slow(one.volume) for one in planned):
            # A plugin or a file server may not answer: nobody else waits for this thread.
            return await jobthread.begin(mounts)
        return mounts()

    def _mounted(
        self,
        planned: PlannedMount,
        container_id: ContainerID,
        ownership: Ownership,
        seeds: frozenset[str],
        *,
        is_project: bool,
    ) -> ContainerMount:
        path = None
        if planned.volume is not None:
            path = self._volumes.resolve(
                planned.volume, container_id, self._clock.wall(), ownership=ownership
            )
        mount = self._volumes.kept_inside(container_mount(planned, path))
        is_seeded = clean_target(mount.target) in seeds
        if (is_project or is_seeded) and path is not None and path.is_own:
            mount = msgspec.structs.replace(mount, claim_record=path.record)
        if path is not None and mount.source == path.path and is_seeded:
            return msgspec.structs.replace(mount, seed_record=path.record)
        return mount

    def _cancel_preparation(self, task_id: TaskID) -> None:
        self._cancelled.add(task_id)
        waiting = self._awaited.get(task_id)
        if waiting is not None:
            waiting.cancel()

    # --- the process ---

    async def _start(self, instruction: Start) -> None:
        task_id = instruction.task_id
        try:
            if self._is_run(task_id):
                await _attempt(
                    self.runs.await_client(
                        task_id, lambda: not self._is_closed and self._is_wanted(task_id)
                    ),
                    "waiting for its client",
                )
            if (assignment := self._find_with_copies(task_id)) is not None:
                from worker.execution.copies import deliver_edits  # noqa: PLC0415 -- only then

                with self.waits.on(task_id, "its project's files to be delivered"):
                    delivery = deliver_edits(assignment, self._runtime, self._contents)
                    await _attempt(delivery, "delivering its files")
            with self.waits.on(task_id, "the container runtime to start its process"):
                pid = await _attempt(self._runtime.start(container_id_of(task_id)), "starting it")
        except _WorkFailedError as failure:
            self._leave_copies(task_id)
            self._finish_run(task_id, failure.sentence)
            self._emit(StartFailed(task_id, failure.sentence))
        else:
            self._emit(Started(task_id, pid, await self._until_listening(task_id, pid)))

    async def _until_listening(self, task_id: TaskID, pid: int) -> tuple[int, ...]:
        def wanted() -> frozenset[int]:
            ports = self._networks.routed_ports(container_id_of(task_id))
            return ports if ports and self._is_wanted(task_id) else frozenset()

        if ports := wanted():
            names = " and ".join(map(str, sorted(ports)))
            with self.waits.on(task_id, f"its program to listen on 0.0.0.0 at routed port {names}"):
                return await until_listening(pid, wanted)
        return ()

    async def _wait(self, instruction: Wait) -> None:
        task_id = instruction.task_id
        guard = None
        if self._is_run(task_id):
            self._watching.add(guard := self._begun(self._end_deserted(task_id), self._watching))
        try:
            status = await _attempt(self._runtime.wait(container_id_of(task_id)), "watching it")
        except _WorkFailedError as failure:
            self._finish_run(task_id, failure.sentence)
            self._emit(WaitFailed(task_id, failure.sentence))
        else:
            self._leave_copies(task_id)
            self._finish_run(task_id, status.exit_code)
            self._emit(Exited(task_id, status))
        finally:
            if guard is not None:
                guard.cancel()

    @cached_property
    def runs(self) -> RunSessions:
        """The clients of the tasks of `swarm run`."""
        from worker.execution.runs import RunSessions  # noqa: PLC0415 -- only then

        return RunSessions()

    def _is_run(self, task_id: TaskID) -> bool:
        machine = self._machines.get(task_id)
        return machine is not None and RUN_LABEL in machine.assignment.spec.task.container.labels

    def _finish_run(self, task_id: TaskID, outcome: int | str) -> None:
        if self._is_run(task_id):
            self.runs.finish(task_id, outcome)

    async def _end_deserted(self, task_id: TaskID) -> None:
        """Stop the process of a run when its client is gone; its exit cancels this."""
        await self.runs.until_deserted(task_id)
        prepared = self._machines[task_id].prepared or Prepared()
        await self._kill(Kill(task_id, prepared.stop_signal))
        await asyncio.sleep(prepared.grace_seconds)
        await self._kill(Kill(task_id, "SIGKILL"))

    def _find_with_copies(self, task_id: TaskID) -> Assignment | None:
        machine = self._machines.get(task_id)
        mounts = () if machine is None else machine.assignment.spec.task.container.mounts
        return machine.assignment if machine and any(map(is_copy, mounts)) else None

    def _leave_copies(self, task_id: TaskID) -> None:
        """Undo the edits of a task that has ended beside an older one, as in a failed update."""
        if (assignment := self._find_with_copies(task_id)) is None:
            return
        from worker.execution import copies  # noqa: PLC0415 -- only then

        async def deliver(other: Assignment) -> None:
            try:
                await copies.deliver_edits(other, self._runtime, self._contents)
            except SwarmError as error:
                log.warning("files_not_delivered", task_id=other.task.id, error=error.message)

        for other in copies.find_survivors(assignment, self._machines.values()):
            self._watch(deliver(other))

    async def _kill(self, instruction: Kill) -> None:
        container_id = container_id_of(instruction.task_id)
        try:
            await _attempt(self._runtime.kill(container_id, instruction.signal), "signalling it")
        except _WorkFailedError as failure:
            # The task machine will send another signal after a while.
            log.warning(
                "signal_failed",
                task_id=instruction.task_id,
                signal=instruction.signal,
                error=failure.sentence,
            )

    async def _check_health(self, instruction: RunHealthcheck) -> None:
        """Run a health check; one that fails while a backup freezes the task does not count."""
        skipped = HealthcheckDone(instruction.task_id, HEALTHCHECK_NOT_RUN, "", False, 0.0, 0.0)
        with self.holds.watch_freezing(container_id_of(instruction.task_id)) as was_frozen:
            done = skipped if was_frozen.is_set() else await self._run_healthcheck(instruction)
        self._emit(skipped if done.exit_code and was_frozen.is_set() else done)

    async def _run_healthcheck(self, instruction: RunHealthcheck) -> HealthcheckDone:
        task_id, started_at, is_made = instruction.task_id, self._clock.wall(), True
        try:
            code, output = await _attempt(
                self._runtime.exec(
                    container_id_of(task_id), instruction.argv, timeout=instruction.timeout
                ),
                "checking its health",
            )
        except _WorkFailedError as failure:
            is_made = not isinstance(failure.__cause__, ResourceExhaustedError)
            if not is_made:
                log.warning("healthcheck_not_made", task_id=task_id, error=failure.sentence)
            code, text = HEALTHCHECK_NOT_RUN, failure.sentence
        else:
            text = output.decode(errors="replace")[-HEALTHCHECK_OUTPUT_CHARACTERS_MAX:]
        if code == 0 and self._ports is not None:
            # A slow program must not become Running with ports that it has opened meanwhile.
            await self._ports.recheck(task_id)
        return HealthcheckDone(task_id, code, text, is_made, started_at, self._clock.wall())

    def _begin_swap(self, instruction: SwapFiles) -> None:
        """Swap a container's files; this takes the place of an earlier swap that still waits."""
        former = self._swaps.get(instruction.task_id)
        if former is not None:
            former.cancel()
        swap = self._begun(self._swap_files(instruction), self._watching)
        self._watching.add(swap)
        self._swaps[instruction.task_id] = swap

    async def _swap_files(self, instruction: SwapFiles) -> None:
        task_id, files = instruction.task_id, file_ids_of(instruction.assignment)
        # The managers send the contents before the assignment, but after a restart of this daemon
        # only with the next session.
        contents = await self._contents.get(files)
        try:
            await _attempt(
                self._swapped(instruction.assignment, contents), "swapping its secrets and configs"
            )
        except _WorkFailedError as failure:
            log.warning("files_not_swapped", task_id=task_id, error=failure.sentence)
            is_invalid = isinstance(failure.__cause__, InvalidError)
            outcome = CONTENT_KEPT if is_invalid else NOT_SWAPPED
            error = f"{outcome}: {failure.sentence}"
            self._emit(FilesSwapped(task_id, files, error, is_invalid=is_invalid))
        else:
            log.info("files_swapped", task_id=task_id, files=files)
            self._emit(FilesSwapped(task_id, files))

    async def _swapped(self, assignment: Assignment, contents: Mapping[str, FileContent]) -> None:
        """Swap a container's files, and signal its process if its service wants that.

        If this is repeated because a daemon was killed, the process gets another signal, since it
        is not known whether it got the first.
        """
        container_id = container_id_of(assignment.task.id)
        config = self._runtime.config(container_id)
        if config is None:
            raise NotFoundError("container", container_id)
        files = files_of(assignment, contents, Templates(assignment, self._node), config.env)
        async with self._lock(container_id):
            await self._runtime.swap_files(container_id, files)
            signal = FILE_SIGNAL.of(assignment.spec.labels)
            if signal:
                await self._runtime.kill(container_id, signal)

    # --- the rest ---

    async def _detach(self, instruction: Detach) -> None:
        task_id = instruction.task_id
        container_id = container_id_of(task_id)
        await self._close_api_socket(task_id)
        what = f"the kernel to disconnect container {container_id[:12]}"
        try:
            with self.waits.on(NO_TASK, what):
                await _attempt(self._network.detach(container_id), "freeing its address")
        except _WorkFailedError as failure:
            log.warning("detach_failed", task_id=task_id, error=failure.sentence)
        self._emit(Detached(task_id))
        self.release_volumes(container_id)

    async def _remove(self, instruction: Remove) -> None:
        task_id = instruction.task_id
        await self._close_api_socket(task_id)
        try:
            await _attempt(self.purge(container_id_of(task_id)), "removing it")
        except _WorkFailedError as failure:
            log.warning("remove_failed", task_id=task_id, error=failure.sentence)
            self._emit(RemoveFailed(task_id, failure.sentence))
        else:
            self._emit(Removed(task_id))

    async def _remove_stray(self, instruction: RemoveStray) -> None:
        container_id = instruction.container_id
        try:
            await _attempt(self.purge(container_id), "removing it")
        except _WorkFailedError as failure:
            log.warning("stray_not_removed", container_id=container_id, error=failure.sentence)
            self._emit(StrayKept(container_id, failure.sentence))
        else:
            log.info("stray_removed", container_id=container_id)

    async def _publish(self, ports: tuple[PublishedPort, ...]) -> None:
        for attempt in range(1, PUBLISH_ATTEMPTS_MAX + 1):
            try:
                with self.waits.on(NO_TASK, "the kernel to publish ports"):
                    await _attempt(self._network.publish(ports), "publishing ports")
            except _WorkFailedError as failure:
                log.warning("publish_failed", attempt=attempt, error=failure.sentence)
                if attempt == PUBLISH_ATTEMPTS_MAX:
                    self._emit(PortsFailed(failure.sentence))
                    return
                await asyncio.sleep(PUBLISH_PAUSE_SECONDS)
            else:
                if self._networks.is_crowded():
                    # Each change costs in proportion to all ports, so let the next one gather more.
                    await asyncio.sleep(min(len(ports) * BATCH_SECONDS_PER_PORT, BATCH_SECONDS_MAX))
                self._emit(PortsApplied())
                return

    def _work(self, work: Coroutine[None, None, None]) -> None:
        """Start an operation that `close` waits for."""
        self._working.add(self._begun(work, self._working))

    def _watch(self, work: Coroutine[None, None, None]) -> None:
        """Start an operation that `close` cancels."""
        self._watching.add(self._begun(work, self._watching))

    @staticmethod
    def _begun(
        work: Coroutine[None, None, None], among: set[asyncio.Task[None]]
    ) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        task.add_done_callback(among.discard)
        task.add_done_callback(_log_crash)
        return task


def _log_crash(task: asyncio.Task[None]) -> None:
    """Log that an instruction has ended without an event, which is a bug in this module."""
    if not task.cancelled() and task.exception() is not None:
        log.error("instruction_crashed", exc_info=task.exception())


def _name_settings(assignment: Assignment) -> NameSettings:
    dns = assignment.spec.task.container.dns_config
    return NameSettings(dns.nameservers, dns.search, list_own_links(assignment.spec))


def _is_of_links(sysctl: str) -> bool:
    """Tell whether a setting belongs to links, such as net.ipv6.conf.all.disable_ipv6.

    Most others of a network namespace do not, among them those that every container has.
    """
    kind = sysctl.replace("/", ".").split(".")
    return kind[0] == "net" and kind[2:3] in (["conf"], ["neigh"])


async def _all_of(*works: Awaitable[None]) -> None:
    """Await all, also if one fails, because what changes the machine has to end; raise an error."""
    for result in await asyncio.gather(*works, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result


async def _attempt[T](work: Awaitable[T], doing: str) -> T:
    """Await `work`, and convert any error, even a bug, to a `_WorkFailedError` with a message."""
    try:
        return await work
    except SwarmError as error:
        raise _WorkFailedError(error.message) from error
    except TimeoutError as error:
        raise _WorkFailedError(f"{doing} timed out") from error
    except Exception as error:
        log.exception("task_work_crashed", doing=doing)
        sentence = f"internal error while {doing}: {type(error).__name__}; see this node's log"
        raise _WorkFailedError(sentence) from error


class _WorkFailedError(Exception):
    """An instruction has failed; `sentence` is the reason."""

    def __init__(self, sentence: str) -> None:
        super().__init__(sentence)
        self.sentence = sentence


async def _check_data_version(assignment: Assignment, config: ContainerConfig) -> None:
    """Reject a PostgreSQL that cannot read its data, while the task before it still runs."""
    if any(text.startswith("PG_MAJOR=") for text in config.env):
        from worker.volume.postgres import check_version  # noqa: PLC0415 -- only then

        env = assignment.spec.task.container.env
        has_own_path = any(text.startswith("PGDATA=") for text in env)
        await jobthread.begin(partial(check_version, config, has_own_path=has_own_path))


async def _isolate(assignment: Assignment, netns_path: str) -> None:
    from worker.network.isolation import isolate_namespace  # noqa: PLC0415 -- only in a trial

    if not netns_path:
        raise InvalidError("a task on the host's network cannot run in a trial restore")
    addresses = [address for place in places_of(assignment.task) for address in place.addresses]
    await isolate_namespace(Path(netns_path), addresses)
