"""Starts processes of stand-alone containers, waits for their ends, decides what comes next.

The caller holds the container's lock for every method that changes one, but `watch`, whose task
takes it.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path

import msgspec
import structlog

from disk import jobthread
from overlay.api import Attachment
from proto.access.collections import ROOT, is_within
from proto.clock import Clock
from proto.errors import ConflictError, InvalidError, NotFoundError, SwarmError, UnavailableError
from proto.ids import ContainerID
from proto.system.waiting import Changes
from worker.network.addressing import (
    BRIDGE_NAME,
    all_requests,
    endpoints_of,
    place_requests,
)
from worker.network.networking import NameSettings
from worker.options.mounts import ANONYMOUS_LABEL, PlannedMount, container_mount
from worker.options.ports import DYNAMIC_PORT_MAX, DYNAMIC_PORT_MIN
from worker.runtime.api import (
    NEW_NAMESPACE,
    ConsoleRuntime,
    ContainerConfig,
    ContainerMount,
    ExitStatus,
    UserNamespace,
)
from worker.standalone import cdi
from worker.standalone.container import StandaloneContainer
from worker.standalone.hostports import used_among
from worker.standalone.links import ContainerLink, aliases_of, bridge_lines, read_link, variables_of
from worker.standalone.networks import StandaloneNetworks
from worker.standalone.planning import (
    container_config,
    hosts_lines,
    nameservers_of,
    numbered,
    planned_mounts,
    ports_of,
    resting_config,
)
from worker.standalone.record import Record, RecordStore
from worker.standalone.restarting import is_restarted, next_delay
from worker.standalone.sharing import has_host_ids, joined_by, network_of, with_names_of
from worker.volume.record import NOBODY
from worker.volume.store import VolumeStore

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LOST_EXIT_CODE = 137
"""The exit code of a run whose end nobody has seen."""

SAVE_PAUSE_SECONDS = 2.0
"""The pause between attempts to store a record."""

# Source: the exit codes of a shell, which Docker has, too.
_NOT_FOUND, _NOT_RUNNABLE, _NOT_STARTED = 127, 126, 128
# Tasks take theirs from the other end, so neither takes those of the other.
_DYNAMIC_PORTS = range(DYNAMIC_PORT_MAX, DYNAMIC_PORT_MIN - 1, -1)
_PORT_ATTEMPTS_MAX = 20
_WHOLE_ID = re.compile(r"[0-9a-f]{64}")

Tell = Callable[..., None]


class ContainerRuns:
    """The runs of all stand-alone containers."""

    def __init__(
        self,
        containers: dict[ContainerID, StandaloneContainer],
        store: RecordStore,
        *,
        runtime: ConsoleRuntime,
        networks: StandaloneNetworks,
        volumes: VolumeStore,
        clock: Clock,
        tell: Tell,
        is_shutting_down: Callable[[], bool],
    ) -> None:
        """Begin without runs.

        Args:
            containers: all containers; one that is removed is taken out.
            store: has their records.
            runtime: runs them.
            networks: connects them.
            volumes: the node's volumes.
            clock: the time.
            tell: is called with an event's action, the container and attributes.
            is_shutting_down: tells whether the host shuts down.
        """
        self._all = containers
        self._store = store
        self._runtime = runtime
        self._networks = networks
        self._volumes = volumes
        self._clock = clock
        self._tell = tell
        self._checks: set[asyncio.Task[None]] = set()
        # They store the records that a full disk has refused.
        self._unsaved: dict[ContainerID, asyncio.Task[None]] = {}
        self.changes: Changes[ContainerID] = Changes()
        # While the host shuts down nothing is started; restart policies apply at the next boot.
        self._is_shutting_down = is_shutting_down

    async def close(self) -> None:
        """Stop watching. Containers go on."""
        tasks = [one.work for one in self._all.values() if one.work is not None]
        tasks += (*self._checks, *self._unsaved.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def save(self, one: StandaloneContainer) -> None:
        """Store a container's record.

        Raises:
            SwarmError: the disk failed.
        """
        await asyncio.to_thread(self._store.put, one.record)

    # --- the begin ---

    async def begin(self, one: StandaloneContainer) -> None:
        """Start a container's process.

        Raises:
            InvalidError: its program cannot be run.
            SwarmError: it cannot be started, which its record says, too.
        """
        if self._is_shutting_down():
            raise UnavailableError(
                f"cannot start container {one.id[:12]}: the host is shutting down"
            )
        former = one.record
        one.is_starting = True
        self._runtime.expect_process()
        try:
            config = await self._configured(one)
            async with one.while_wanted():
                await self._runtime.create(config)
            await self._size_terminal(one)
            await one.connect_users(self._runtime)
            one.change(
                started_at=self._clock.wall(),
                finished_at=0.0,
                last_finished_at=former.finished_at,
                exit_code=0,
                error="",
                is_oom_killed=False,
                is_paused=False,
            )
            # It is stored first, so that an end that no daemon has seen is known for one.
            await self.save(one)
            async with one.while_wanted():
                one.pid = await self._runtime.start(one.id)
        except SwarmError as error:
            one.change(started_at=former.started_at, finished_at=former.finished_at)
            await self._not_begun(one, error)
            if one.record.exit_code in {_NOT_FOUND, _NOT_RUNNABLE}:
                raise InvalidError(error.message) from error
            raise
        finally:
            one.is_starting = False
        one.state = "running"
        self.watch(one)
        # Some may have come after the others were connected.
        await one.connect_users(self._runtime)
        self.changes.notify(one.id)
        self._tell("start", one)
        await self._tell_linked(one)

    async def _size_terminal(self, one: StandaloneContainer) -> None:
        """Give a terminal its size before the program asks for it."""
        match one.record.spec.host.console_size:
            case (rows, columns) if one.record.spec.tty and rows and columns:
                await self._runtime.resize(one.id, rows, columns)
            case _:
                pass

    def begin_soon(self, one: StandaloneContainer) -> None:
        """Start a container by its restart policy, without waiting: its start may hang."""
        one.state = "restarting"
        one.work = asyncio.create_task(self._after_a_pause(one, is_counted=False))

    async def _begin_again(self, one: StandaloneContainer) -> None:
        """Start a container by its restart policy; if that fails, try again later."""
        try:
            await self.begin(one)
        except SwarmError as error:
            log.warning("container_not_restarted", container_id=one.id, error=error.message)
            if one.id not in self._all:
                return
            one.change(is_wanted=True)
            await self.try_to_save(one)
            one.state = "restarting"
            one.delay = next_delay(one.delay, 0.0)
            one.work = asyncio.create_task(self._after_a_pause(one))

    async def _not_begun(self, one: StandaloneContainer, error: SwarmError) -> None:
        """Put a container back that could not be started."""
        text = error.message.lower()
        code = _NOT_STARTED
        if "not found in $path" in text or "no such file" in text:
            code = _NOT_FOUND
        elif "permission denied" in text or "is a directory" in text:
            code = _NOT_RUNNABLE
        one.pid = 0
        one.state = "exited" if one.record.started_at else "created"
        one.change(error=error.message, exit_code=code, is_wanted=False)
        one.disappoint_users(error.message)
        await self.try_to_save(one)
        await self._put_away(one)
        if one.record.spec.host.auto_remove and not one.is_kept:
            await self._removed(one)

    async def _configured(self, one: StandaloneContainer) -> ContainerConfig:
        """Make everything that a container needs: its network, its ports, its volumes."""
        kind, other = network_of(one.record.spec.host)
        joined = self._joined(one)
        own = await self._user_namespace(one, joined)
        netns_path, address = "" if kind == "host" else NEW_NAMESPACE, ""
        donor = self._donor("network", other) if kind == "container" else None
        if donor is not None:
            netns_path = f"/proc/{self._runtime.running_pid('network', donor.id)}/ns/net"
        elif kind == "bridge":
            await self._place(one)
            attachment = await self._connect(one, own.network_path if own is not None else "")
            assert attachment is not None  # It has a network at least.
            netns_path, address = attachment.netns_path, attachment.address
            await self._publish(one)
        links = self._links_of(one, is_strict=True)
        config = container_config(
            one.record,
            mounts=await self.mounts(one),
            netns_path=netns_path,
            address=address,
            node_address=self._node_address,
            links=bridge_lines(one.record, links),
            variables=variables_of(one.record, links),
            user_namespace=own,
            joined=joined,
        )
        if donor is not None:
            config = with_names_of(config, donor)
        devices = cdi.requested(one.record.spec.host.device_requests)
        if not devices:
            return config
        files = await asyncio.to_thread(_device_files)
        return cdi.with_devices(config, cdi.edits_of(files, devices))

    async def _user_namespace(
        self, one: StandaloneContainer, joined: Mapping[str, ContainerID]
    ) -> UserNamespace | None:
        """Return the user namespace that a container is to have; None for that of the node."""
        host = one.record.spec.host
        kind, other = network_of(host)
        if kind == "container" or joined:
            # The namespace belongs to the other one's users, and no others could change it.
            owner = (
                self._donor("network", other).id
                if kind == "container"
                else next(iter(joined.values()))
            )
            return await self._runtime.make_namespaces(one.id, owner)
        if has_host_ids(host):
            return None
        return await self._runtime.make_namespaces(one.id)

    def _joined(self, one: StandaloneContainer) -> dict[str, ContainerID]:
        """Return the containers whose namespaces one joins, by the kinds of these.

        Raises:
            ConflictError: one of them does not run, or keeps its namespace for itself.
        """
        host, found = one.record.spec.host, {}
        for kind, mode in (("pid", host.pid_mode), ("ipc", host.ipc_mode)):
            name = joined_by(mode)
            if not name:
                continue
            other = self._donor(kind.upper(), name)
            if kind == "ipc" and not other.is_joinable:
                raise ConflictError(
                    f"cannot join IPC of container {name}: non-shareable IPC (hint: use "
                    "IpcMode:shareable for the donor container)"
                )
            found[kind] = other.id
        return found

    def _links_of(
        self, one: StandaloneContainer, *, is_strict: bool = False
    ) -> list[ContainerLink]:
        """Return the containers that one is linked to (`--link`).

        Raises:
            ConflictError: one of them does not run; only if `is_strict`.
        """
        record = one.record
        requests = place_requests(record.spec)
        texts = [*record.spec.host.links, *(text for each in requests for text in each.links)]
        links = []
        for text in dict.fromkeys(texts):
            name, alias = read_link(text)
            container = self._linked(record, name)
            if container is None:
                # It was removed, or does not exist yet.
                links.append(ContainerLink(alias, name.removeprefix("/")))
                continue
            other = container.record
            if is_strict and record.is_on_bridge and not container.pid:
                raise ConflictError(
                    f"Cannot link to a non running container: /{other.name} AS "
                    f"/{record.name}/{alias}"
                )
            links.append(ContainerLink(alias, other.short_id, other if container.pid else None))
        return links

    def _linked(self, record: Record, name: str) -> StandaloneContainer | None:
        """Find the other end of a link, which shows its environment; never a stranger's."""
        try:
            other = named(self._all, record.linked.get(name, name))
        except NotFoundError:
            return None
        is_own = is_within(other.record.collection, record.collection)
        return other if is_own or name in record.linked else None

    async def _tell_linked(self, one: StandaloneContainer) -> None:
        """Write the address of a container anew where others are linked to it."""
        for other in list(self._all.values()):
            record = other.record
            may_link = other.pid and (record.linked or record.places or record.attachments)
            if other is not one and may_link and bridge_lines(record, self._links_of(other)):
                try:
                    await self.write_names(other)
                except SwarmError as error:
                    log.warning("links_not_written", container_id=other.id, error=error.message)

    async def reattach(self, one: StandaloneContainer) -> None:
        """Connect a running container with exactly the networks that its spec names.

        Its processes stand still meanwhile, so that none of them uses what is half made.

        Raises:
            SwarmError: a network does not exist, or the kernel refuses.
        """
        await self._place(one)
        binding = self._networks.host_binding(one.id)
        await self._runtime.freeze(one.id, is_frozen=True)
        try:
            await self._connect(one, f"/proc/{one.pid}/ns/net")
            is_same = self._networks.can_publish(one.id) and binding == self._networks.host_binding(
                one.id
            )
            if one.record.ports and is_same:
                await self._networks.publish(one.id, one.record.ports)
            else:
                await self._networks.publish(one.id, ())
                await self._publish(one)
            await self.write_names(one)
        finally:
            if not one.record.is_paused:
                await self._runtime.freeze(one.id, is_frozen=False)

    async def resume_names(self, one: StandaloneContainer) -> None:
        """Tell the resolver of a container that runs since an earlier daemon."""
        await self._networks.resume(one.record, self._name_settings(one))

    def _name_settings(self, one: StandaloneContainer) -> NameSettings:
        host = one.record.spec.host
        return NameSettings(host.nameservers, host.search_domains, aliases_of(self._links_of(one)))

    async def write_names(self, one: StandaloneContainer) -> None:
        """Write what a running container's /etc says about names and name servers."""
        record = one.record
        await asyncio.to_thread(
            self._runtime.rewrite_names,
            one.id,
            address=record.own_address,
            nameservers=nameservers_of(record),
            hosts=hosts_lines(
                record, self._node_address, bridge_lines(record, self._links_of(one))
            ),
        )

    @property
    def _node_address(self) -> str:
        gateway = self._networks.gateway
        return "127.0.0.1" if gateway is None else str(gateway.ip)

    async def _place(self, one: StandaloneContainer) -> None:
        """Choose a container's addresses; for networks of the swarm this waits for the managers."""
        record = one.record
        own = tuple(filter(None, (record.name, record.short_id, record.spec.hostname)))
        requests = place_requests(record.spec)
        places, attachments = await self._networks.place_all(
            record.id, requests, own, record.pinned
        )
        one.change(places=places, attachments=attachments)

    async def _connect(self, one: StandaloneContainer, namespace: str = "") -> Attachment | None:
        record = one.record
        is_on_bridge = BRIDGE_NAME in endpoints_of(record.spec)
        attachment = await self._networks.attach(
            record.id,
            self._name_settings(one),
            is_on_bridge=is_on_bridge,
            namespace=namespace,
            requests=all_requests(record.spec),
            has_ports=bool(record.spec.host.port_bindings or record.spec.host.publish_all_ports),
            collection=record.collection,
            scope=record.scope,
        )
        address = mac = ""
        if attachment is not None and attachment.address:
            address, mac = f"{attachment.address}/{attachment.prefix_length}", attachment.mac
        one.change(is_on_bridge=is_on_bridge, address=address, mac=mac)
        return attachment

    async def _publish(self, one: StandaloneContainer) -> None:
        """Choose the node's ports for a container, and publish them.

        Raises:
            ConflictError: a port is taken.
        """
        wanted = ports_of(one.record.spec) if self._networks.can_publish(one.id) else ()
        if binding := self._networks.host_binding(one.id):
            bound = (
                msgspec.structs.replace(port, address=port.address or binding) for port in wanted
            )
            wanted = tuple(dict.fromkeys(bound))
        taken = [
            port
            for each in self._all.values()
            if each is not one
            and (each.is_up or each.is_starting or self._networks.has_ports(each.id))
            for port in each.record.ports
        ]
        for attempt in range(_PORT_ATTEMPTS_MAX):
            ports = numbered(wanted, one.record.ports, taken, _DYNAMIC_PORTS)
            while used := used_among(ports):
                taken += used
                ports = numbered(wanted, one.record.ports, taken, _DYNAMIC_PORTS)
            one.change(ports=ports)
            try:
                await self._networks.publish(one.id, ports)
            except ConflictError:
                # A task may have a number that this node has chosen.
                own = [port for asked, port in zip(wanted, ports, strict=True) if not asked.numbers]
                if not own or attempt == _PORT_ATTEMPTS_MAX - 1:
                    raise
                taken += own
            else:
                return

    def _donor(self, kind: str, name: str) -> ContainerConfig:
        """Return the running container whose namespace one joins; that of a task goes by its ID.

        Raises:
            NotFoundError, ConflictError: there is none, or it does not run.
        """
        is_of_task = _WHOLE_ID.fullmatch(name) and name not in self._all
        config = self._runtime.config(ContainerID(name)) if is_of_task else None
        if config is None:
            other = named(self._all, name)
            config = self._runtime.config(other.id) if other.pid else None
            if config is None:
                raise ConflictError(
                    f"cannot join {kind} of a non running container: {other.record.name}"
                )
        return config

    async def mounts(self, one: StandaloneContainer) -> tuple[ContainerMount, ...]:
        """Return a container's mounts with their sources; volumes are created if necessary.

        `release` gives back what was mounted for it.

        Raises:
            SwarmError: a volume cannot be created or mounted.
        """
        return tuple([await self._mounted(each, one.record) for each in planned_mounts(one.record)])

    async def make_volumes(self, one: StandaloneContainer) -> None:
        """Create and fill a new container's volumes; those that may take long wait for its start.

        Raises:
            SwarmError: a volume cannot be created or filled, or the source of a bind is missing.
        """
        mounts = [
            await self._mounted(planned, one.record)
            for planned in planned_mounts(one.record)
            if planned.volume is None or not self._volumes.is_slow(planned.volume)
        ]
        if mounts:
            await self._runtime.prepare_mounts(resting_config(one.record, tuple(mounts)))

    async def release(self, one: StandaloneContainer) -> None:
        """Give back the volumes that were mounted for a container."""
        if self._volumes.has_mounts(one.id):
            await jobthread.begin(partial(self._volumes.release, one.id))

    async def _mounted(self, planned: PlannedMount, record: Record) -> ContainerMount:
        path, request = None, planned.add_origin(f"container {record.name}").volume
        if request is not None:
            if request.is_anonymous:
                labels = {**request.labels, ANONYMOUS_LABEL: ""}
                request = msgspec.structs.replace(request, labels=labels)
            now = self._clock.wall()
            # A plugin or a file server may not answer: nobody else waits for this thread.
            path = await jobthread.begin(
                partial(
                    self._volumes.resolve,
                    request,
                    NOBODY,
                    now,
                    record.id,
                    ownership=record.ownership,
                )
            )
        return self._volumes.kept_inside(container_mount(planned, path))

    # --- the end ---

    def watch(self, one: StandaloneContainer) -> None:
        """Wait for the end of a container's process, and check its health until then."""
        one.work = asyncio.create_task(self._until_ended(one))
        if one.begin_checks(self._clock.monotonic()):
            checks = asyncio.create_task(self._check(one))
            self._checks.add(checks)
            checks.add_done_callback(self._checks.discard)
            one.work.add_done_callback(lambda _: checks.cancel())

    async def _check(self, one: StandaloneContainer) -> None:
        while True:
            if await one.check_health(self._runtime, self._clock):
                self._tell(f"health_status: {one.health}", one)

    async def _until_ended(self, one: StandaloneContainer) -> None:
        try:
            ended = await self._runtime.wait(one.id)
        except SwarmError as error:
            log.warning("container_not_watched", container_id=one.id, error=error.message)
            ended = ExitStatus(exit_code=LOST_EXIT_CODE, finished_at=self._clock.wall())
        async with one.lock:
            one.work = None
            if one.id in self._all:
                await self.finish(one, ended)

    async def finish(self, one: StandaloneContainer, ended: ExitStatus) -> None:
        """Record the end of a run, and decide what comes next. Errors are only logged."""
        one.pid = 0
        one.change(
            finished_at=ended.finished_at,
            exit_code=ended.exit_code,
            is_oom_killed=ended.oom_killed,
            error=ended.cause,
            is_paused=False,
        )
        is_again = is_restarted(one.record)
        is_removed = one.record.spec.host.auto_remove and not is_again and not one.is_kept
        one.state = "restarting" if is_again else "exited"
        if not is_removed:
            # Before anything is removed, or the exit code would be lost with the daemon.
            await self._put_away(one, keeps_exit=not await self.try_to_save(one))
        one.exits += 1
        if ended.oom_killed:
            self._tell("oom", one)
        self._tell("die", one, exitCode=str(ended.exit_code))
        self.changes.notify(one.id)
        if is_again:
            ran = ended.finished_at - one.record.started_at
            one.delay = next_delay(one.delay, ran)
            one.work = asyncio.create_task(self._after_a_pause(one))
        elif is_removed:
            await self._removed(one)

    async def _after_a_pause(self, one: StandaloneContainer, *, is_counted: bool = True) -> None:
        await asyncio.sleep(one.delay)
        if self._is_shutting_down():
            return
        async with one.lock:
            if one.state == "restarting" and one.work is asyncio.current_task():
                one.work = None
                one.change(restarts=one.record.restarts + is_counted)
                await self._begin_again(one)

    async def try_to_save(self, one: StandaloneContainer) -> bool:
        """Store a record of what has happened; return False if that has to wait for the disk."""
        try:
            await self.save(one)
        except SwarmError as error:
            if one.id not in self._unsaved:
                log.warning("container_not_stored", container_id=one.id, error=error.message)
                self._unsaved[one.id] = asyncio.create_task(self._save_later(one))
            return False
        return True

    async def _save_later(self, one: StandaloneContainer) -> None:
        while True:
            await asyncio.sleep(SAVE_PAUSE_SECONDS)
            async with one.lock:
                if one.id not in self._all or await self.try_to_save(one):
                    del self._unsaved[one.id]
                    return

    async def _put_away(self, one: StandaloneContainer, *, keeps_exit: bool = False) -> None:
        """Remove what a container only needs while it runs; what stays goes with the next start.

        With `keeps_exit` the runtime's part stays, from which a new daemon learns the exit code.
        """

        async def logged(work: Awaitable[None]) -> None:
            try:
                await work
            except SwarmError as error:
                log.warning("container_not_put_away", container_id=one.id, error=error.message)

        # Both mostly wait for the kernel.
        clearing = () if keeps_exit else (logged(self._runtime.clear(one.id)),)
        await asyncio.gather(logged(self._networks.detach(one.id)), *clearing)
        await self.release(one)

    def remove_soon(self, one: StandaloneContainer) -> None:
        """Complete a removal that an earlier daemon has begun, without waiting for it."""

        async def complete() -> None:
            async with one.lock:
                if one.id in self._all:
                    await self._removed(one)

        one.work = asyncio.create_task(complete())

    async def _removed(self, one: StandaloneContainer) -> None:
        try:
            # Whether a user has asked for the volumes, too, is not known to a new daemon.
            await self.remove(one, with_volumes=one.record.spec.host.auto_remove)
        except SwarmError as error:
            log.warning("container_not_removed", container_id=one.id, error=error.message)

    # --- the removal ---

    async def remove(self, one: StandaloneContainer, *, with_volumes: bool) -> None:
        """Remove all of a container that does not run.

        Raises:
            SwarmError: a part cannot be removed. The container is `dead` then, and this may be
                called again.
        """
        one.cancel_restart()
        one.state = "removing"
        try:
            await asyncio.to_thread(self._store.begin_removal, one.id)
            await self._runtime.remove(one.id)
            await self._networks.detach(one.id)
            await self.release(one)
            if with_volumes:
                await self._remove_volumes(one)
            await asyncio.to_thread(self._store.delete, one.id)
        except SwarmError as error:
            one.state = "dead"
            one.change(error=error.message)
            self.changes.notify(one.id)
            raise
        del self._all[one.id]
        one.disappoint_users(f"container {one.id[:12]} was removed")
        self.changes.notify(one.id)
        self._tell("destroy", one)

    async def discard(self, one: StandaloneContainer) -> None:
        """Forget a container whose creation has failed. Errors are only logged."""
        del self._all[one.id]
        try:
            await self._runtime.remove(one.id)
            await asyncio.to_thread(self._store.delete, one.id)
            await self._remove_volumes(one)
        except SwarmError as error:
            log.warning("container_not_removed", container_id=one.id, error=error.message)

    async def _remove_volumes(self, one: StandaloneContainer) -> None:
        """Remove a container's anonymous volumes, unless another container has them, too."""
        if not planned_mounts(one.record):
            return
        used = {
            planned.volume.name
            for each in self._all.values()
            if each is not one
            for planned in planned_mounts(each.record)
            if planned.volume is not None
        }
        for planned in planned_mounts(one.record):
            volume = planned.volume
            if volume is None or volume.name in used:
                continue
            if volume.is_anonymous or ANONYMOUS_LABEL in volume.labels:
                try:
                    await jobthread.begin(partial(self._remove_volume, volume.name, one.record))
                except NotFoundError:
                    continue  # The container never ran.

    def _remove_volume(self, name: str, record: Record) -> None:
        """Remove a volume, unless only the mount's labels say that it is this container's."""
        if record.collection != ROOT:
            stored = self._volumes.inspect(name)
            if stored.collection != record.collection or ANONYMOUS_LABEL not in stored.labels:
                return
        from worker.trash.store import discard_anonymous  # noqa: PLC0415 -- only then

        discard_anonymous(self._volumes, name, is_purged=record.spec.host.auto_remove)


def _device_files() -> dict[str, bytes]:
    """Read the descriptions of devices that vendors have put on this node."""
    return {
        str(path): path.read_bytes()
        for directory in cdi.DIRECTORIES
        for path in sorted(Path(directory).glob("*"))
        if path.suffix in cdi.SUFFIXES
    }


def named(containers: Mapping[ContainerID, StandaloneContainer], name: str) -> StandaloneContainer:
    """Return the container with a name, an ID or the beginning of one.

    Raises:
        NotFoundError: there is none.
    """
    wanted = name.removeprefix("/")
    for one in containers.values():
        if wanted in {one.record.name, one.id}:
            return one
    found = [one for one in containers.values() if wanted and one.id.startswith(wanted)]
    if len(found) != 1:
        raise NotFoundError("container", name, f"No such container: {name}")
    return found[0]
