"""One stand-alone container in the daemon: its record, its state, and who waits for it."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Literal

import msgspec

from proto.clock import Clock
from proto.errors import ConflictError, RuntimeFailedError, SwarmError
from proto.ids import ContainerID
from proto.objects import Mount
from worker.options.health import Health, HealthMonitor, HealthResult, with_result
from worker.runtime.api import ConsoleRuntime, ContainerConsole
from worker.standalone.planning import planned_mounts
from worker.standalone.record import Record
from worker.task.summary import UP, ContainerSummary, NetworkMembership, StateWord

UNWANTED_SECONDS_MAX = 2.0
"""How long the runtime may go on starting a container that is to be removed by force."""

_OUTPUT_CHARACTERS_MAX = 4096
_NOT_RUN = -1

HealthWord = Literal["", "starting", "healthy", "unhealthy"]


class StandaloneContainer:
    """A container of a user.

    Attributes:
        record: what is stored of it.
        state: its state by Docker's names.
        pid: the PID of its process; 0 if it does not run.
        delay: how many seconds the last restart has waited; 0 after a start by a user.
        exits: how many runs have ended since the daemon's start.
        lock: held while the container changes.
        work: waits for the end of its process, or for the next restart.
        is_starting: whether its process is being started.
        is_kept: whether it stays after its end, although it was to be removed then.
        memberships: its networks as lists have shown them last, after the record that they are for.
    """

    def __init__(self, record: Record) -> None:
        """Begin with a container that does not run."""
        self.record = record
        # They never change, and each list of containers shows them.
        self._mounts: tuple[Mount, ...] | None = None
        self.state: StateWord = "exited" if record.started_at else "created"
        self.pid = 0
        self.delay = 0.0
        self.exits = 0
        self.lock = asyncio.Lock()
        self.work: asyncio.Task[None] | None = None
        self.is_starting = False
        self.is_kept = False
        self.memberships: tuple[Record | None, tuple[NetworkMembership, ...]] = (None, ())
        self._removers = 0
        self._start_limit: asyncio.Timeout | None = None
        self._consoles: list[asyncio.Future[ContainerConsole]] = []
        self._health: HealthMonitor | None = None
        self._results: tuple[HealthResult, ...] = ()

    @property
    def id(self) -> ContainerID:
        """The container's ID."""
        return self.record.id

    def change(self, **fields: object) -> None:
        """Replace fields of the record."""
        self.record = msgspec.structs.replace(self.record, **fields)

    @property
    def is_up(self) -> bool:
        """Whether Docker's clients take it for a running container."""
        return self.state in UP

    def cancel_restart(self) -> None:
        """Give up the next restart, if one is planned."""
        if self.work is not None and self.state == "restarting":
            self.work.cancel()
            self.work = None

    @contextlib.contextmanager
    def unwanted(self) -> Iterator[None]:
        """Give up a start that hangs meanwhile, since the container is being removed by force."""
        self._removers += 1
        if self._start_limit is not None and self._start_limit.when() is None:
            self._start_limit.reschedule(asyncio.get_running_loop().time() + UNWANTED_SECONDS_MAX)
        try:
            yield
        finally:
            self._removers -= 1

    @contextlib.asynccontextmanager
    async def while_wanted(self) -> AsyncIterator[None]:
        """Cancel a step of a start soon after the container has become `unwanted`.

        Raises:
            ConflictError: it was cancelled.
        """
        self._start_limit = asyncio.timeout(UNWANTED_SECONDS_MAX if self._removers else None)
        try:
            async with self._start_limit:
                yield
        except TimeoutError:
            raise ConflictError(
                f"container {self.id[:12]} was removed before the runtime had started it"
            ) from None
        finally:
            self._start_limit = None

    # --- users who are connected from its start on ---

    async def console(self) -> ContainerConsole:
        """Return a connection with its next run, as soon as that has a process.

        Raises:
            SwarmError: it could not be started, or was removed.
        """
        wanted: asyncio.Future[ContainerConsole] = asyncio.get_running_loop().create_future()
        self._consoles.append(wanted)
        try:
            return await wanted
        finally:
            with contextlib.suppress(ValueError):
                self._consoles.remove(wanted)

    async def connect_users(self, runtime: ConsoleRuntime) -> None:
        """Connect all who wait with the process, which has not begun yet."""
        waiting, self._consoles = self._consoles, []
        for wanted in waiting:
            try:
                console = await runtime.attach(self.id)
            except SwarmError as error:
                if not wanted.done():
                    wanted.set_exception(RuntimeFailedError(error.message))
                continue
            if wanted.done():
                console.close()
            else:
                wanted.set_result(console)

    def disappoint_users(self, reason: str) -> None:
        """Tell all who wait for a process that there is none."""
        waiting, self._consoles = self._consoles, []
        for wanted in waiting:
            if not wanted.done():
                wanted.set_exception(RuntimeFailedError(reason))

    # --- health ---

    async def check_health(self, runtime: ConsoleRuntime, clock: Clock) -> bool:
        """Wait for the next health check, run it, and tell whether its result is a new one.

        `begin_checks` has to be called at the container's start.
        """
        monitor = self._health
        assert monitor is not None
        assert monitor.next_check_at is not None
        await asyncio.sleep(max(0.0, monitor.next_check_at - clock.monotonic()))
        if self.state == "paused":
            monitor.begin(clock.monotonic())
            monitor.skipped(clock.monotonic())
            return False
        monitor.begin(clock.monotonic())
        started_at = clock.wall()
        try:
            code, output = await runtime.exec(
                self.id, monitor.argv, timeout=monitor.timeout_seconds
            )
            text = output.decode(errors="replace")
        except TimeoutError:
            code, text = _NOT_RUN, f"Health check exceeded timeout ({monitor.timeout_seconds:g}s)"
        except SwarmError as error:
            code, text = _NOT_RUN, error.message
        result = HealthResult(
            started_at=started_at,
            ended_at=clock.wall(),
            exit_code=code,
            output=text[-_OUTPUT_CHARACTERS_MAX:],
        )
        self._results = with_result(self._results, result)
        former = monitor.health
        monitor.finished(is_success=code == 0, now=clock.monotonic())
        return monitor.health is not former

    def begin_checks(self, now: float) -> bool:
        """Begin with the health checks of a new run; return whether the container has any."""
        check = self.record.spec.healthcheck
        self._health = None if check is None else HealthMonitor(check, now)
        self._results = ()
        return check is not None

    @property
    def health(self) -> HealthWord:
        """The result of its health checks; "" without any. One that has ended is not healthy."""
        if self._health is None:
            return ""
        if self.state not in UP:
            return "unhealthy"
        words: Mapping[Health, HealthWord] = {
            Health.STARTING: "starting",
            Health.HEALTHY: "healthy",
            Health.UNHEALTHY: "unhealthy",
        }
        return words[self._health.health]

    # --- what it tells ---

    def summary(self) -> ContainerSummary:
        """Describe the container."""
        record, spec = self.record, self.record.spec
        monitor = self._health
        if self._mounts is None:
            self._mounts = tuple(one.shown for one in planned_mounts(record))
        return ContainerSummary(
            id=record.id,
            name=record.name,
            image=spec.image,
            image_id=record.image_id,
            created_at=record.created_at,
            labels=spec.labels,
            state=self.state,
            argv=(*spec.entrypoint, *spec.command),
            pid=self.pid,
            exit_code=record.exit_code,
            error=record.error,
            is_oom_killed=record.is_oom_killed,
            started_at=record.started_at,
            ended_at=record.finished_at or record.last_finished_at,
            restarts=record.restarts,
            health=self.health,
            failing_streak=0 if monitor is None else monitor.failing_streak,
            health_results=self._results,
            mounts=self._mounts,
            ports=record.ports if self.state in UP else (),
            has_terminal=spec.tty,
            network_mode=spec.host.network_mode or "default",
            created_network_mode=record.created_network_mode,
            spec=spec,
            collection=record.collection,
            keeps_node_ports=record.keeps_node_ports and not record.ownership.reaches_nodes,
        )
