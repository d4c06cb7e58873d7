"""Runs the containers that users create on this node without a service, as `docker run` does.

They need no swarm, are started again by their restart policies, and go on when the daemon ends. The
same runtime, images and volumes serve them as tasks; the label `STANDALONE_LABEL` tells the
runtime's containers apart.

Each container has a lock, which is held while it is started, finished or removed. `runs` has what
happens then. It and the other parts that only containers need are loaded with the first one.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Literal

import msgspec
import structlog

from overlay.api import Attachment
from proto.access.collections import is_within
from proto.clock import Clock
from proto.containers.logdrivers import log_settings_of
from proto.containers.signals import parse_signal
from proto.errors import (
    ConflictError,
    InvalidError,
    NotFoundError,
    RuntimeFailedError,
    SwarmError,
    UnavailableError,
)
from proto.ids import ContainerID, ImageID, NetworkID
from proto.objects import Driver, Mount, NodePort, StandaloneSpec
from proto.sessions.logs import LogOptions, LogRecord
from proto.system.paths import is_directory
from proto.system.waiting import closing
from worker.execution.taskimages import Images
from worker.files.packing import pack_layer
from worker.network.addressing import (
    PlaceRequest,
    endpoints_of,
    linked_names,
    place_requests,
    renamed,
    with_main_mac,
    with_network,
    with_network_names,
    without_disabled,
    without_network,
)
from worker.options.config import stop_signal_of
from worker.runtime.api import (
    ConsoleRuntime,
    ContainerConsole,
    ContainerState,
    ExecCommand,
    Execution,
    ExitStatus,
)
from worker.runtime.logs.servers.connections import refuse_missing
from worker.standalone.admission import Admission, without_task_labels
from worker.standalone.files import ContainerFiles
from worker.standalone.netchecks import check_endpoint, check_endpoints, check_together
from worker.standalone.networks import StandaloneNetworks
from worker.standalone.record import Record, RecordStore
from worker.standalone.sharing import check_own_ids, network_of
from worker.task.summary import ContainerSummary
from worker.volume.store import VolumeStore
lazy from worker.standalone.changes import ChangeKind, changes_of
lazy from worker.standalone.container import StandaloneContainer
lazy from worker.standalone.links import read_link
lazy from worker.standalone.planning import (
    STANDALONE_LABEL,
    check_container_name,
    check_spec,
    grace_seconds_of,
    limits_of,
    mounts_of,
    planned_mounts,
    resting_config,
    with_image,
    with_log_driver,
    with_volumes_from,
)
lazy from worker.standalone.restarting import is_started_at_boot
lazy from worker.standalone.runs import LOST_EXIT_CODE, ContainerRuns, named

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

WaitCondition = Literal["not-running", "next-exit", "removed"]
Follower = Callable[[str, ContainerSummary, Mapping[str, str]], None]
"""Is called with each event: its action, the container, and further attributes."""

ADOPT_PAUSE_SECONDS = 5.0
ADOPT_SECONDS_MAX = 10.0
"""How long a request waits until the containers of an earlier daemon were taken over."""

KILL_SECONDS = 10.0
"""How long a request waits for the end of a container that was killed."""

_KILL = parse_signal("KILL")


class ContainerEnd(msgspec.Struct, frozen=True):
    """How a run has ended."""

    exit_code: int
    error: str = ""


class StandaloneContainers:
    """This node's containers without a service.

    All methods that take a container's ID raise `NotFoundError` if there is none.

    Attributes:
        runtime: runs the containers, and those of tasks.
        networks: the networks that users have created, and `bridge`.
    """

    def __init__(
        self,
        directory: Path,
        *,
        images: Images,
        runtime: ConsoleRuntime,
        networks: StandaloneNetworks,
        volumes: VolumeStore,
        clock: Clock,
        log_driver: Driver | None = None,
    ) -> None:
        """Begin without containers; `start` finds those of an earlier daemon.

        Args:
            directory: has the containers' records.
            images: the node's images.
            runtime: runs the containers.
            networks: connects them.
            volumes: the node's volumes.
            clock: the time.
            log_driver: that of containers whose users name none; None means json-file.
        """
        self._log_driver = log_driver
        self._store = RecordStore(directory)
        self._scratch = directory.parent
        self._images = images
        self.runtime = runtime
        self.networks = networks
        networks.bridges.on_lost = self._repair_soon
        self._repairs: set[asyncio.Task[None]] = set()
        self._clock = clock
        self._all: dict[ContainerID, StandaloneContainer] = {}
        self._followers: list[Follower] = []
        self._adopting: asyncio.Task[None] | None = None
        self._has_networks = asyncio.Event()
        self._trouble = ""
        self._volumes = volumes
        self._is_shutting_down = False
        self._loaded_runs: ContainerRuns | None = None

    @property
    def _runs(self) -> ContainerRuns:
        if self._loaded_runs is None:
            self._loaded_runs = ContainerRuns(
                self._all,
                self._store,
                runtime=self.runtime,
                networks=self.networks,
                volumes=self._volumes,
                clock=self._clock,
                tell=self._tell,
                is_shutting_down=lambda: self._is_shutting_down,
            )
        return self._loaded_runs

    # --- the daemon's start and end ---

    async def start(self) -> None:
        """Find the containers of an earlier daemon, and begin to take them over.

        They can be listed then, with their states.
        """
        await asyncio.to_thread(self._store.remove_unfinished)
        for record in await asyncio.to_thread(self._store.load):
            self._all[record.id] = StandaloneContainer(record)
        if self._all:
            listed = await self.runtime.list_containers()
            found = {one.id: one for one in listed if STANDALONE_LABEL in one.labels}
            for one in self._all.values():
                state = found.get(one.id)
                if state is not None and state.state == "running":
                    one.pid = state.pid
                    one.state = "paused" if one.record.is_paused else "running"
            for container_id in await asyncio.to_thread(self._store.half_removed):
                if container_id in self._all:
                    self._all[container_id].state, self._all[container_id].pid = "dead", 0
            self._adopting = asyncio.create_task(self._adopt(found))
        else:
            await self.networks.adopt(())
            self._has_networks.set()

    async def close(self) -> None:
        """Stop watching. Containers go on."""
        if self._adopting is not None:
            self._adopting.cancel()
            await asyncio.wait({self._adopting})
        for repair in self._repairs:
            repair.cancel()
        await asyncio.gather(*self._repairs, return_exceptions=True)
        if self._loaded_runs is not None:
            await self._loaded_runs.close()
        await self.networks.close()

    def refuse_starts(self) -> None:
        """Start no container any more, because the host shuts down."""
        self._is_shutting_down = True

    async def shut_down(self) -> None:
        """Stop all containers at once. No user has stopped them, so their restart policies hold."""
        self.refuse_starts()
        if self._adopting is not None:
            await asyncio.wait({self._adopting}, timeout=ADOPT_SECONDS_MAX)
        await asyncio.gather(*map(self._shut_down, list(self._all.values())))

    async def _shut_down(self, one: StandaloneContainer) -> None:
        try:
            async with one.lock:
                if not one.pid:
                    return
                exits = one.exits
                if one.state == "paused":
                    await self.runtime.freeze(one.id, is_frozen=False)
                    one.state = "running"
            await self._end(one, exits, _stop_signal(one), grace_seconds_of(one.record.spec))
        except SwarmError as error:
            log.error("container_not_stopped", container_id=one.id, error=error.message)  # noqa: TRY400 -- one line

    async def _adopt(self, found: Mapping[ContainerID, ContainerState]) -> None:
        """Take over running containers, and start those that shall run; repeat after a failure."""
        live = [
            one.record
            for one in self._all.values()
            if one.pid and network_of(one.record.spec.host)[0] == "bridge"
        ]
        while True:
            try:
                await self.networks.adopt(live)
                break
            except SwarmError as error:
                self._trouble = error.message
                log.error("containers_not_adopted", error=error.message)  # noqa: TRY400 -- one line
                await asyncio.sleep(ADOPT_PAUSE_SECONDS)
        self._has_networks.set()
        log.info("containers_adopted", containers=len(self._all))
        for one in list(self._all.values()):
            try:
                await self._take_over(one, found.get(one.id))
            except SwarmError as error:
                log.warning("container_not_adopted", container_id=one.id, error=error.message)

    async def _take_over(self, one: StandaloneContainer, found: ContainerState | None) -> None:
        async with one.lock:
            if one.state == "dead":
                self._runs.remove_soon(one)
                return
            if one.pid:
                if not one.record.is_paused:
                    # The earlier daemon may have ended while it copied the container's files.
                    await self.runtime.freeze(one.id, is_frozen=False)
                self._runs.watch(one)
                if one.record.is_reconnecting or not self.networks.is_connected(one.record):
                    log.warning("container_reconnected", container_id=one.id)
                    await self._restore(one)
                else:
                    await self._runs.resume_names(one)
                return
            # The daemon may have been killed while it started the container or copied its files.
            if found is not None and found.state == "created":
                await self.runtime.clear(one.id)
            await self._runs.release(one)
            record = one.record
            if record.started_at and not record.finished_at:
                ended = None if found is None else found.exit
                # It has ended while no daemon was there, perhaps with the whole machine.
                lost = ExitStatus(exit_code=LOST_EXIT_CODE, finished_at=self._clock.wall())
                await self._runs.finish(one, ended or lost)
            elif is_started_at_boot(record):
                self._runs.begin_soon(one)

    async def guests(self) -> Mapping[ContainerID, Attachment]:
        """Return the running containers on networks of the cluster, with their places on a bridge.

        Others need not be waited for, should the kernel not answer about this node's networks.
        """
        if any(one.pid and one.record.attachments for one in self._all.values()):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(ADOPT_SECONDS_MAX):
                    await self._has_networks.wait()
        # The agent asks this when it starts, and its tasks expect the node at that address.
        await self.networks.create_default()
        return self.networks.guests()

    async def forget_cluster(self) -> None:
        """Forget the places of containers on networks of the cluster that this node has left.

        Raises:
            SwarmError: the disk failed; call this again.
        """
        await self.networks.leave_cluster()
        for one in list(self._all.values()):
            if one.record.attachments:
                one.change(attachments=())
                await self._runs.save(one)

    async def wait_until_adopted(self) -> None:
        """Wait until `networks` may be used; raises `UnavailableError` if that takes too long."""
        await self._adopted()

    async def _adopted(self) -> None:
        """Wait until nothing of an earlier daemon can be harmed by a change.

        Raises:
            UnavailableError: that takes too long.
        """
        if self._adopting is None or self._adopting.done():
            return
        await asyncio.wait({self._adopting}, timeout=ADOPT_SECONDS_MAX)
        if not self._adopting.done():
            raise UnavailableError(
                "this node's containers are still being restored after the daemon restart"
                + (f" ({self._trouble})" if self._trouble else "")
                + ": try again"
            )

    # --- what it tells ---

    def follow(self, follower: Follower) -> None:
        """Call a function with each event from now on."""
        self._followers.append(follower)

    def _tell(self, action: str, one: StandaloneContainer, **attributes: str) -> None:
        summary = self._described(one)
        for follower in self._followers:
            follower(action, summary, attributes)

    def summaries(self) -> tuple[ContainerSummary, ...]:
        """Describe all containers."""
        return tuple(self._described(one) for one in self._all.values())

    def summary(self, name: str) -> ContainerSummary | None:
        """Describe the container with exactly this name or ID; None if there is none."""
        of_name = (one for one in self._all.values() if one.record.name == name)
        one = self._all.get(ContainerID(name)) or next(of_name, None)
        return None if one is None else self._described(one)

    def names(self) -> set[str]:
        """Return the names of all containers."""
        return {one.record.name for one in self._all.values()}

    def _described(self, one: StandaloneContainer) -> ContainerSummary:
        record, is_up = one.record, one.pid > 0
        known, found = one.memberships
        if known is not record or not is_up:
            found = self.networks.memberships(record, is_up=is_up)
            # The node's own networks neither change nor go while a container runs on them.
            is_lasting = is_up and not record.attachments and self._has_networks.is_set()
            one.memberships = (record if is_lasting else None, found)
        return msgspec.structs.replace(one.summary(), memberships=found)

    def published_ports(self) -> list[NodePort]:
        """Return the ports of the node that lead to these containers."""
        return [
            port
            for container in self._all.values()
            if self.networks.has_ports(container.id)
            for port in container.record.ports
        ]

    def counts(self) -> tuple[int, int, int]:
        """Return the numbers of running, paused and other containers."""
        states = [one.state for one in self._all.values()]
        running, paused = states.count("running"), states.count("paused")
        return running, paused, len(states) - running - paused

    def images_in_use(self) -> Mapping[ContainerID, tuple[ImageID, bool]]:
        """Return the image of each container, and whether that is running."""
        return {one.id: (one.record.image_id, one.is_up) for one in list(self._all.values())}

    def volumes_in_use(self) -> Mapping[str, tuple[ContainerID, ...]]:
        """Return, for each volume in use, the containers that use it."""
        uses: dict[str, tuple[ContainerID, ...]] = {}
        for one in self._all.values():
            for planned in planned_mounts(one.record):
                if planned.volume is not None:
                    name = planned.volume.name
                    uses[name] = (*uses.get(name, ()), one.id)
        return uses

    def _get(self, container_id: ContainerID) -> StandaloneContainer:
        one = self._all.get(container_id)
        if one is None:
            raise NotFoundError("container", container_id, f"No such container: {container_id}")
        return one

    # --- what users do ---

    async def create(
        self,
        spec: StandaloneSpec,
        name: str,
        container_id: ContainerID,
        admission: Admission = Admission(),  # noqa: B008 -- frozen
    ) -> None:
        """Create a container, which does not run yet.

        Raises:
            NotFoundError: the node does not have the image.
            InvalidError: an option is not valid.
            ConflictError: the name is taken, or options exclude each other.
            SwarmError: the disk failed.
        """
        check_container_name(name)
        spec = with_log_driver(without_disabled(spec), self._log_driver)
        check_spec(spec, self.runtime.processors)
        log_driver = Driver(name=spec.host.log_driver, options=spec.host.log_options)
        refuse_missing(log_settings_of(log_driver).target)
        if self.runtime.has_user_ranges:
            check_own_ids(spec.host)
        if spec.stop_signal:
            signal_number(spec.stop_signal)
        image = admission.image or self._images.resolve(spec.image)
        check_endpoints(spec)
        spec = with_main_mac(spec)
        try:
            place_requests(spec)  # This raises if one of them is malformed.
            # Users may have written IDs, or beginnings of them.
            names = {name: self.networks.canonical_name(name) for name in endpoints_of(spec)}
            spec = with_network_names(spec, names)
            shared = self._shared_mounts(spec, admission.containers)
            linked = {
                text: named(self._all, admission.containers.get(text, text)).id
                for text in linked_names(spec.host.links)
            }
        except NotFoundError as error:
            # Clients take "not found" for a missing image, and pull it.
            raise InvalidError(error.message) from error
        collection = admission.ownership.collection
        self._refuse_taken(name, collection)
        record = Record(
            id=container_id,
            name=name,
            spec=without_task_labels(with_image(spec, image.config), collection),
            ownership=admission.ownership,
            keeps_node_ports=admission.ownership.reaches_nodes,
            pinned=admission.networks,
            image_id=image.id,
            layers=image.layer_dirs,
            shared_mounts=shared,
            linked=linked,
            created_at=self._clock.wall(),
        )
        planned_mounts(record)  # This raises if two mounts have one target.
        admission.check(record.spec)
        one = self._all[container_id] = StandaloneContainer(record)
        async with one.lock:
            try:
                await self._runs.save(one)
                await self._runs.make_volumes(one)
            except SwarmError:
                await self._runs.discard(one)
                raise
        self._tell("create", one)

    def _shared_mounts(
        self, spec: StandaloneSpec, ids: Mapping[str, ContainerID]
    ) -> tuple[Mount, ...]:
        """Return the mounts that a container has from others (`--volumes-from`)."""
        others = []
        for text in spec.host.volumes_from:
            name, _, mode = text.partition(":")
            if mode not in {"", "ro", "rw", "z", "Z"}:
                raise InvalidError(f"invalid mode for volumes-from: {mode}")
            others.append((planned_mounts(named(self._all, ids.get(name, name)).record), mode))
        return with_volumes_from(mounts_of(spec), others)

    def _refuse_taken(self, name: str, collection: str) -> None:
        for one in self._all.values():
            if one.record.name == name and not is_within(one.record.collection, collection):
                raise name_in_use(name)
            if one.record.name == name:
                raise ConflictError(
                    f'Conflict. The container name "/{name}" is already in use by container '
                    f'"{one.id}". You have to remove (or rename) that container to be able to '
                    "reuse that name."
                )

    async def start_one(self, container_id: ContainerID) -> bool:
        """Start a container; return False if it runs already.

        Raises:
            InvalidError: its program cannot be run.
            SwarmError: it cannot be started.
        """
        await self._adopted()
        one = self._get(container_id)
        async with one.lock:
            self._get(container_id)
            if one.state == "paused":
                raise ConflictError("cannot start a paused container, try unpause instead")
            if one.state == "running":
                return False
            if one.state == "dead":
                raise ConflictError("container is marked for removal and cannot be started")
            one.cancel_restart()
            one.delay = 0.0
            one.change(is_wanted=True, restarts=0)
            await self._runs.begin(one)
        return True

    async def stop(
        self, container_id: ContainerID, *, seconds: float | None = None, signal: str = ""
    ) -> bool:
        """Ask a container to end, and kill it after a while; return False if it does not run.

        Args:
            container_id: the container.
            seconds: how long it may take; None means as its user said at its creation, and a
                negative number that it is never killed.
            signal: the signal that asks it to end; "" means its own.

        Raises:
            InvalidError: there is no such signal.
            RuntimeFailedError: it does not end.
        """
        if signal:
            signal_number(signal)
        await self._adopted()
        one = self._get(container_id)
        async with one.lock:
            if not one.is_up:
                return False
            exits = one.exits
            await self._let_end(one)
            if not one.is_up:
                return True
        grace = grace_seconds_of(one.record.spec) if seconds is None else seconds
        await self._end(one, exits, signal or _stop_signal(one), grace)
        return True

    async def _end(
        self, one: StandaloneContainer, exits: int, signal: str, grace: float | None
    ) -> None:
        """Send a container its stop signal, and kill it after the grace period."""
        await self._signal(one, signal)
        if not await self._has_ended(one, exits, None if grace is None or grace < 0 else grace):
            await self._signal(one, "SIGKILL")
            if not await self._has_ended(one, exits, KILL_SECONDS):
                raise RuntimeFailedError(f"container {one.id[:12]} was killed but did not exit")
        self._tell("stop", one)

    async def _let_end(self, one: StandaloneContainer) -> None:
        """Prepare a container for a signal that ends it for good; the caller holds the lock."""
        was_paused = one.state == "paused"
        if was_paused:
            await self.runtime.freeze(one.id, is_frozen=False)
            one.state = "running"
        elif one.state == "restarting":
            one.cancel_restart()
            one.state = "exited"
            one.exits += 1
            self._runs.changes.notify(one.id)
        one.change(is_wanted=False, is_paused=False)
        if was_paused or one.record.spec.host.restart != "no":
            # The next daemon may be the one that sees the end, and must not start it again.
            await self._runs.try_to_save(one)

    async def _signal(self, one: StandaloneContainer, signal: str) -> None:
        await self.runtime.kill(one.id, signal)
        self._tell("kill", one, signal=signal)

    async def _has_ended(self, one: StandaloneContainer, exits: int, seconds: float | None) -> bool:
        """Wait until a run has ended; return False if it takes longer than some seconds.

        What follows the end is over then, too, such as the container's removal.
        """
        try:
            async with asyncio.timeout(seconds):
                while one.id in self._all and one.exits == exits:
                    await self._runs.changes.next(one.id)
        except TimeoutError:
            return False
        async with one.lock:
            return True

    async def restart(
        self, container_id: ContainerID, *, seconds: float | None = None, signal: str = ""
    ) -> None:
        """Stop a container if it runs, and start it; raises as `stop` and `start_one`."""
        one = self._get(container_id)
        one.is_kept = True
        try:
            await self.stop(container_id, seconds=seconds, signal=signal)
            await self.start_one(container_id)
        finally:
            one.is_kept = False
        self._tell("restart", one)

    async def kill(self, container_id: ContainerID, signal: str) -> None:
        """Send a signal to a container's process; after SIGKILL, wait for its end.

        Raises:
            ConflictError: it does not run.
            InvalidError: there is no such signal.
        """
        number = signal_number(signal or "SIGKILL")
        one = self._get(container_id)
        if not one.is_up:
            raise ConflictError(f"container {one.id} is not running")
        exits = one.exits
        if number in {_KILL, signal_number(_stop_signal(one))}:
            async with one.lock:
                if one.is_up:
                    exits = one.exits
                    await self._let_end(one)
        await self._signal(one, signal or "SIGKILL")
        if number == _KILL:
            await self._has_ended(one, exits, KILL_SECONDS)

    async def pause(self, container_id: ContainerID, *, is_paused: bool) -> None:
        """Stop all processes of a running container, or let them go on.

        Raises:
            ConflictError: it is not in the state for that.
            RuntimeFailedError: the kernel refuses.
        """
        await self._adopted()
        one = self._get(container_id)
        async with one.lock:
            if one.state != ("running" if is_paused else "paused"):
                if is_paused and one.state == "paused":
                    raise ConflictError(f"Container {one.id} is already paused")
                word = "running" if is_paused else "paused"
                raise ConflictError(f"Container {one.id} is not {word}")
            await self.runtime.freeze(one.id, is_frozen=is_paused)
            one.state = "paused" if is_paused else "running"
            one.change(is_paused=is_paused)
            await self._runs.try_to_save(one)
        self._tell("pause" if is_paused else "unpause", one)

    async def rename(self, container_id: ContainerID, name: str) -> None:
        """Give a container another name.

        Raises:
            InvalidError, ConflictError: the name is not valid, or taken.
        """
        one = self._get(container_id)
        check_container_name(name)
        async with one.lock:
            self._get(container_id)
            if one.record.name == name:
                raise InvalidError("Renaming a container with the same name as its current name")
            self._refuse_taken(name, one.record.collection)
            record, former = one.record, one.record.name
            one.change(name=name, places=renamed(record.places, former, name))
            try:
                await self._runs.save(one)
            except SwarmError:
                one.record = record
                raise
            await self.networks.rename(one.id, former, one.record.places, name)
        self._tell("rename", one, oldName=f"/{former}")

    async def unlink(self, link: str) -> None:
        """Take from a container the name that it has for another on the network `bridge`.

        Args:
            link: `CONTAINER/ALIAS`.

        Raises:
            NotFoundError: there is no such container, or it has no such link.
            RuntimeFailedError: the disk failed.
        """
        owner, _, alias = link.strip("/").rpartition("/")
        one = named(self._all, owner)
        async with one.lock:
            self._get(one.id)
            former = one.record
            host = former.spec.host
            links = tuple(text for text in host.links if read_link(text)[1] != alias)
            if links == host.links:
                raise NotFoundError("link", link, f"container {owner} has no link {alias}")
            host = msgspec.structs.replace(host, links=links)
            one.change(spec=msgspec.structs.replace(former.spec, host=host))
            try:
                await self._runs.save(one)
            except SwarmError:
                one.record = former
                raise
            if one.pid:
                await self._runs.write_names(one)

    async def update(
        self,
        container_id: ContainerID,
        changes: Mapping[str, object],
        check: Callable[[StandaloneSpec], None] = lambda _: None,
    ) -> None:
        """Change fields of a container's `HostSettings`: its restart policy and its limits.

        `check` may reject the result.

        Raises:
            ConflictError, InvalidError: they exclude each other, or others.
            RuntimeFailedError: the kernel refuses a limit.
        """
        one = self._get(container_id)
        async with one.lock:
            self._get(container_id)
            former = one.record.spec
            spec = msgspec.structs.replace(
                former, host=msgspec.structs.replace(former.host, **changes)
            )
            check_spec(spec, self.runtime.processors)
            check(spec)
            one.change(spec=spec)  # From now on it counts for the checks of other containers.
            try:
                if one.pid and limits_of(spec.host) != limits_of(former.host):
                    await self.runtime.update(one.id, limits_of(spec.host))
            except BaseException:
                one.change(spec=former)
                raise
            await self._runs.try_to_save(one)
        self._tell("update", one)

    async def remove(
        self, container_id: ContainerID, *, is_forced: bool = False, with_volumes: bool = False
    ) -> None:
        """Remove a container; with `with_volumes`, its anonymous volumes, too.

        Raises:
            ConflictError: it runs, and the removal is not forced.
            SwarmError: a part cannot be removed; this may be called again.
        """
        await self._adopted()
        one = self._get(container_id)
        with one.unwanted() if is_forced else contextlib.nullcontext():
            await self._remove(one, is_forced=is_forced, with_volumes=with_volumes)

    async def _remove(
        self, one: StandaloneContainer, *, is_forced: bool, with_volumes: bool
    ) -> None:
        while True:
            async with one.lock:
                if one.id not in self._all:
                    return  # It was to be removed at its end.
                if not one.is_up:
                    await self._runs.remove(one, with_volumes=with_volumes)
                    return
            if not is_forced:
                raise ConflictError(
                    f'cannot remove container "/{one.record.name}": container is {one.state}: stop '
                    "the container before removing or force remove"
                )
            await self.stop(one.id, seconds=KILL_SECONDS, signal="SIGKILL")

    def wait(self, container_id: ContainerID, condition: WaitCondition) -> Awaitable[ContainerEnd]:
        """Return what waits for a container, from the moment of this call on."""
        one = self._get(container_id)
        is_over = condition == "not-running" and not one.is_up
        return self._waited(one, condition, one.exits, is_over=is_over)

    async def _waited(
        self, one: StandaloneContainer, condition: WaitCondition, exits: int, *, is_over: bool
    ) -> ContainerEnd:
        while not is_over and one.id in self._all:
            if condition != "removed" and one.exits != exits:
                break
            if condition == "removed" and one.state == "dead":
                return ContainerEnd(one.record.exit_code, one.record.error)
            await self._runs.changes.next(one.id)
        return ContainerEnd(one.record.exit_code)

    # --- networks ---

    async def connect(
        self,
        container_id: ContainerID,
        request: PlaceRequest,
        settings: object,
        pinned: Mapping[str, NetworkID] | None = None,
    ) -> None:
        """Let a container join a network, which may be `bridge`.

        Args:
            container_id: the container.
            request: the network.
            settings: what the client has said about it, to be shown again.
            pinned: see `Admission.networks`.

        Raises:
            ConflictError: it runs on that network, or has no network namespace of its own.
            SwarmError: it cannot be connected.
        """
        await self._adopted()
        one = self._get(container_id)
        async with one.lock:
            self._get(container_id)
            names, former = self.networks.names_of(request.network), one.record
            if network_of(former.spec.host)[0] in {"host", "container"}:
                raise ConflictError(
                    "container sharing network namespace with another container or host cannot be "
                    "connected to any other network"
                )
            known = endpoints_of(former.spec).keys() & names
            if known and one.pid:
                raise ConflictError(
                    f"endpoint with name {former.name} already exists in network {request.network}"
                )
            # As in Docker, a container that does not run may be connected to its network again.
            name = min(known) if known else self.networks.canonical_name(request.network)
            check_endpoint(name, settings)
            spec = with_network(former.spec, name, settings)
            check_together(spec)
            kept = {key: value for key, value in former.pinned.items() if key != name}
            await self._reconnect(one, spec, {**kept, **(pinned or {})})

    async def disconnect(self, container_id: ContainerID, name: str) -> None:
        """Let a container leave a network; without any other it stays alone.

        Raises:
            ConflictError: it is not on that network.
            SwarmError: it cannot be disconnected.
        """
        await self._adopted()
        one = self._get(container_id)
        async with one.lock:
            self._get(container_id)
            names, former = self.networks.names_of(name), one.record
            if names.isdisjoint(endpoints_of(former.spec)):
                self.networks.canonical_name(name)  # This raises if there is no such network.
                raise ConflictError(f"container {one.id} is not connected to network {name}")
            mode = former.created_network_mode or former.spec.host.network_mode or "default"
            one.change(created_network_mode=mode)
            await self._reconnect(one, without_network(former.spec, names), former.pinned)

    async def _reconnect(
        self, one: StandaloneContainer, spec: StandaloneSpec, pinned: Mapping[str, NetworkID]
    ) -> None:
        """Use other networks, at once if the container runs; the caller holds the lock."""
        former = one.record
        if one.pid:
            # A daemon that finds this connects the container anew, whatever the kernel has.
            one.change(is_reconnecting=True)
            await self._runs.save(one)
        one.change(spec=spec, pinned=pinned, is_reconnecting=False)
        try:
            if one.pid:
                await self._runs.reattach(one)
            await self._runs.save(one)
        except SwarmError:
            one.record = former
            if one.pid:
                await self._restore(one)
            raise

    def _repair_soon(self, container_id: ContainerID) -> None:
        """Connect a container again whose interface another program has deleted."""

        async def repair(container: StandaloneContainer) -> None:
            async with container.lock:
                if container.pid and not self.networks.is_connected(container.record):
                    log.warning("container_reconnected", container_id=container_id)
                    await self._restore(container)

        if container_id in self._all:
            task = asyncio.create_task(repair(self._all[container_id]))
            self._repairs.add(task)
            task.add_done_callback(self._repairs.discard)

    async def _restore(self, one: StandaloneContainer) -> None:
        """Connect a container with its recorded networks again, after an error or a crash."""
        try:
            await self._runs.reattach(one)
            one.change(is_reconnecting=False)
            await self._runs.save(one)
        except SwarmError as error:
            log.warning("container_not_reconnected", container_id=one.id, error=error.message)

    # --- files and streams ---

    async def changes(
        self, container_id: ContainerID, task_layers: tuple[str, ...] = ()
    ) -> list[tuple[str, ChangeKind]]:
        """Return the paths that a container has changed in its image's file system.

        A task's container has no record here, so the caller names the layers of its image.
        """
        layers = task_layers or self._get(container_id).record.layers
        upper = Path(self.runtime.upper_of(container_id))
        return await asyncio.to_thread(changes_of, upper, layers)

    async def layer(self, container_id: ContainerID, *, is_paused: bool) -> AsyncGenerator[bytes]:
        """Yield what a container has changed as an image's layer; it may be paused meanwhile."""
        one = self._get(container_id)
        upper = Path(self.runtime.upper_of(one.id))
        async with one.lock:
            has_to_pause = is_paused and one.state == "running"
            if has_to_pause:
                await self.runtime.freeze(one.id, is_frozen=True)
            try:
                pieces = pack_layer(upper) if is_directory(upper) else iter((bytes(1024),))
                while data := await asyncio.to_thread(next, pieces, b""):
                    yield data
            except OSError as error:
                raise RuntimeFailedError(
                    f"cannot read the files of container {one.id[:12]}: {error.strerror}"
                ) from error
            finally:
                if has_to_pause:
                    await self.runtime.freeze(one.id, is_frozen=False)

    @asynccontextmanager
    async def files_of(self, container_id: ContainerID) -> AsyncIterator[ContainerFiles]:
        """Provide a container's files; one that does not run is not started meanwhile."""
        one = self._all.get(container_id)
        if one is None or one.pid:  # A task's container has no lock here.
            yield ContainerFiles(self.runtime, container_id, self._scratch)
            return
        async with one.lock:
            try:
                if not one.pid:
                    config = resting_config(one.record, await self._runs.mounts(one))
                    await asyncio.to_thread(self.runtime.prepare_root, config)
                yield ContainerFiles(
                    self.runtime, container_id, self._scratch, is_mounted=not one.pid
                )
            finally:
                if not one.pid:
                    await self._runs.release(one)

    async def begin_command(self, container_id: ContainerID, command: ExecCommand) -> Execution:
        """Begin a user's command in any container of this node.

        Raises:
            SwarmError: it cannot be run.
        """
        if container_id in self._all:
            await self._adopted()  # The earlier daemon may have left its processes standing still.
        return await self.runtime.begin(container_id, command)

    async def attach(self, container_id: ContainerID) -> ContainerConsole:
        """Connect with a container's process, or with that of its next run.

        Raises:
            SwarmError: it cannot be started, or was removed.
        """
        one = self._get(container_id)
        if one.state == "paused":
            raise ConflictError(
                f"Container {one.id} is paused, unpause the container before attach."
            )
        self._tell("attach", one)
        if one.state == "running":
            return await self.runtime.attach(one.id)
        return await one.console()

    async def attach_task(self, container_id: ContainerID) -> ContainerConsole:
        """Connect with the running container of a task.

        Raises:
            RuntimeFailedError: it has ended.
        """
        return await self.runtime.attach(container_id)

    async def logs(
        self, container_id: ContainerID, options: LogOptions
    ) -> AsyncGenerator[LogRecord]:
        """Yield a container's output; with `follow`, until its present run has ended."""
        one = self._get(container_id)
        if options.follow and one.is_starting:
            async with one.lock:
                pass  # The start is over then.
        if self.runtime.config(one.id) is None:
            return
        async with closing(self.runtime.logs(one.id, options)) as records:
            async for record in records:
                yield record

    async def resize(self, container_id: ContainerID, rows: int, columns: int) -> None:
        """Change the size of a container's terminal.

        Raises:
            ConflictError: it does not run.
        """
        one = self._get(container_id)
        if one.state != "running":
            raise ConflictError(f"container {one.id} is not running")
        await self.runtime.resize(one.id, rows, columns)


def name_in_use(name: str) -> ConflictError:
    """Return the error for a container's name that says nothing about who has it."""
    return ConflictError(
        f'Conflict. The container name "/{name}" is already in use: choose another name'
    )


def _stop_signal(one: StandaloneContainer) -> str:
    return stop_signal_of(one.record.spec.stop_signal)


def signal_number(text: str) -> int:
    """Return the number of a signal.

    Raises:
        InvalidError: there is no such signal; the message is Docker's.
    """
    try:
        return parse_signal(text)
    except ValueError:
        raise InvalidError(f"Invalid signal: {text}") from None
