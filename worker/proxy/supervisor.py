"""Keeps HAProxy running with the latest `ProxyState`.

One process is current. A reload starts another on the same listeners, and retires the old one only
when the new one answers. Retired processes finish the requests that they have, and pass later
ones to the current process. All of them outlive the daemon.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from collections.abc import Callable
from pathlib import Path

import msgspec
import structlog

from proto.errors import RuntimeFailedError, SwarmError, reason_of
from proto.ids import TaskID
from proto.routing.proxy import ProxyState, RouteCounters
from worker.proxy import accesslog, config, launch, plan, stalled
from worker.proxy.hanging import HangWatch, avoid_tasks
from worker.proxy.process import Process, find_processes
from worker.proxy.target import Target, needs_login, target_of
from worker.runtime.linux import daemon_cgroup

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

RETIRED_MAX = 8
"""With more replaced processes than these, the oldest loses its connections."""
TICK_SECONDS = 1.0
RETRY_TICKS = 3
QUIET_TICKS = 5
"""A reload that is not urgent waits for this long a pause in the changes."""
UPKEEP_TICKS = 60
_PROBLEMS_SHOWN_MAX = 3
_UNREAD_COUNTERS_MAX = 100_000


class ProxyStatus(msgspec.Struct, frozen=True):
    """Whether HAProxy runs. With an error, it may still serve all or most routes."""

    is_running: bool = False
    error: str = ""


class Proxy:
    """The proxy of this node.

    Args:
        run_dir: its own directory for sockets and maps.
        state_dir: its own directory for the access log.
        on_status: called when `status` has changed.
    """

    def __init__(
        self, run_dir: Path, state_dir: Path, on_status: Callable[[], None] | None = None
    ) -> None:
        self.status = ProxyStatus()
        self._directory = run_dir.absolute()
        self._access_log = state_dir / accesslog.NAME
        self._on_status = on_status
        self._lock = asyncio.Lock()
        self._state: ProxyState | None = None
        self._target: Target | None = None
        self._current: Process | None = None
        self._retired: list[Process] = []
        self._number = 0
        self._is_adopted = False
        self._rejected: set[str] = set()
        self._failure = ""
        self._ticks = 0
        self._was_idle = False
        self._unread: list[RouteCounters] = []
        self._hangs = HangWatch()
        self._avoided = self._hangs.avoided
        self._loops: list[asyncio.Task[None]] = []

    async def adopt(self) -> None:
        """Take over the processes of a previous daemon. They serve on unchanged until `apply`."""
        async with self._lock:
            await self._adopt()

    async def apply(self, state: ProxyState | None) -> None:
        """Serve a state, or stop with None. Afterwards no request starts on a removed server.

        A failure shows in `status`, and is retried. A cancelled call still completes the change,
        which could otherwise leave a process on the listeners that nobody controls.
        """
        await asyncio.shield(self._apply(state))

    async def _apply(self, state: ProxyState | None) -> None:
        async with self._lock:
            await self._adopt()
            self._state, self._ticks = state, 0
            if state is None:
                await self._stop()
                return
            self._target = target_of(state, self._target or Target())
            self._start_loops()
            await self._converge(self._target)

    async def busy(self) -> frozenset[TaskID]:
        """Return the removed tasks that still have a request or a tunnel in flight.

        It closes the streams of those whose routes are down until they have ended, since many
        servers do not exit while one is open.
        """
        awaited = frozenset() if self._state is None else self._state.awaited
        draining = {task for process in self._connected() for task in process.draining()}
        if draining and self._target is not None:
            routes = self._target.routes.values()
            draining -= {server.task_id for item in routes for server in item.servers.values()}
        tasks: set[TaskID] = set()
        for process in self._connected():
            try:
                busy = await process.busy(draining)
                tasks |= busy
                await process.close_streams(busy & awaited)
            except RuntimeFailedError as error:
                log.warning("proxy_not_read", pid=process.pid, error=error.message)
        return frozenset(tasks)

    async def counters(self) -> list[RouteCounters]:
        """Return the counts since the previous call. A route's task may have several entries."""
        for process in self._connected():
            await self._read_counters(process)
        counted, self._unread = self._unread, []
        return counted + self._hangs.advance(counted, asyncio.get_running_loop().time())

    async def close(self) -> None:
        """Stop supervising. HAProxy keeps running."""
        async with self._lock:
            await self._stop_loops()
            for process in self._connected():
                process.disconnect()

    def _pids(self) -> list[int]:
        return [process.pid for process in (self._current, *self._retired) if process is not None]

    def _connected(self) -> list[Process]:
        return [p for p in (self._current, *self._retired) if p is not None and p.is_connected]

    async def _read_counters(self, process: Process) -> None:
        try:
            counted = await process.counters()
        except RuntimeFailedError as error:
            log.warning("proxy_not_read", pid=process.pid, error=error.message)
        else:
            self._was_idle = process.was_idle and not self._retired
            self._unread = (self._unread + counted)[-_UNREAD_COUNTERS_MAX:]

    async def _adopt(self) -> None:
        if self._is_adopted:
            return
        self._is_adopted = True
        self._retired = find_processes(self._directory)
        if not self._retired:
            return
        newest = self._retired.pop()
        self._number = newest.number
        try:
            await newest.connect(None)
        except RuntimeFailedError as error:
            log.warning("proxy_not_adopted", pid=newest.pid, error=error.message)
            await newest.end()
        else:
            self._current = newest
            log.info("proxy_adopted", pid=newest.pid)
        for process in self._retired:
            await process.retire()
        self._start_loops()
        self._report()

    async def _stop(self) -> None:
        await self._stop_loops()
        for process in filter(None, (self._current, *self._retired)):
            await process.end()
        self._current, self._retired, self._target = None, [], None
        self._failure, self._rejected = "", set()
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(self._directory)
        self._report()

    async def _converge(self, target: Target, *, must_reload: bool = False) -> None:
        self._avoided = self._hangs.avoided
        target = avoid_tasks(target, self._avoided)
        self._rejected &= {c.key for c in target.certificates.values()} | {
            item.key for item in target.routes.values()
        }
        try:
            if not await self._update(target, may_be_partial=False) or must_reload:
                await self._reload(target)
            self._failure = ""
        except (SwarmError, OSError) as error:
            if self._failure != reason_of(error):
                log.warning("proxy_failed", error=reason_of(error))
            self._failure = reason_of(error)
            await self._update(target, may_be_partial=True)
        self._report()

    async def _update(self, target: Target, *, may_be_partial: bool) -> bool:
        """Change the current process in place; return whether it has reached the target."""
        process = self._current
        if process is None or process.layout is None:
            return False
        routes = plan.plan_routes(process.layout, target)
        if not (routes.is_complete and process.is_exact) and not may_be_partial:
            return False
        try:
            refused = await process.change(routes, target, self._rejected)
            version = launch.find_program()[1]
        except (RuntimeFailedError, OSError) as error:
            log.warning("proxy_not_changed", pid=process.pid, error=reason_of(error))
            return False
        is_usable = process.is_connected and process.is_alive and not refused
        is_current = process.layout.base == config.base_of(target, version)
        return is_usable and is_current and not process.is_outdated

    async def _reload(self, target: Target) -> None:
        old = self._current
        if old is not None and not (old.is_connected and old.is_alive):
            log.warning("proxy_lost", pid=old.pid)
            await old.end()
            old = self._current = None
        ports = {target.config.http_port, target.config.https_port}
        if old is None:
            launch.check_ports(sorted(ports))
        elif old.layout is not None:
            launch.check_ports(sorted(ports - set(old.layout.ports)))
        self._current = await self._start(target, old)
        log.info("proxy_started", pid=self._current.pid, routes=len(target.routes))
        if old is not None:
            self._retired.append(old)
            await old.retire()
        while len(self._retired) > RETIRED_MAX:
            await self._retired.pop(0).end()
        if daemon_cgroup.has_own_cgroup():
            await asyncio.to_thread(daemon_cgroup.move_out)

    async def _start(self, target: Target, old: Process | None) -> Process:
        self._number += 1
        while True:
            # This ends, since each rejection names something new.
            result = await launch.launch(
                self._directory,
                self._number,
                target,
                rejected=self._rejected,
                predecessor=None if old is None else old.number,
                access_log=self._access_log,
                log_writers=self._pids(),
            )
            if not isinstance(result, launch.Rejection):
                break
            self._rejected.update(result.keys)
        process = Process(self._directory, self._number)
        try:
            await process.connect(result)
        except RuntimeFailedError:
            await process.end()
            raise
        process.note_libraries(old)
        return process

    def _report(self) -> None:
        target = self._target or Target()
        problems = [*filter(None, [self._failure]), *target.problems]
        if self._rejected:
            problems += [
                f"HAProxy rejects the certificate for {host}"
                for host, certificate in target.certificates.items()
                if certificate.key in self._rejected
            ] + [
                f"HAProxy rejects a password hash of the route {name}"
                for name, item in target.routes.items()
                if needs_login(item.route) and item.key in self._rejected
            ]
        is_running = self._current is not None and self._current.is_alive
        status = ProxyStatus(is_running, "; ".join(problems[:_PROBLEMS_SHOWN_MAX]))
        if status != self.status:
            self.status = status
            if self._on_status is not None:
                self._on_status()

    def _start_loops(self) -> None:
        if not self._loops:
            self._loops = [
                asyncio.create_task(loop()) for loop in (self._supervise, self._abort_stalled)
            ]

    async def _stop_loops(self) -> None:
        loops, self._loops = self._loops, []
        for loop in loops:
            loop.cancel()
        if loops:
            await asyncio.wait(loops)

    async def _supervise(self) -> None:
        while True:
            process = self._current
            # A process that dies is restarted at once, but one that keeps dying only once a tick.
            if process is not None and process.is_alive and self._ticks:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(TICK_SECONDS):
                        await process.ended()
            else:
                await asyncio.sleep(TICK_SECONDS)
            try:
                async with self._lock:
                    await self._tick()
                if accesslog.is_full(self._access_log):
                    writers = self._pids()
                    await asyncio.to_thread(accesslog.rotate, self._access_log, writers=writers)
            except OSError as error:
                log.warning("proxy_upkeep_failed", error=reason_of(error))

    async def _tick(self) -> None:
        self._ticks += 1
        await self._collect_retired()
        process, target = self._current, self._target
        if process is not None and process.is_connected:
            await process.keep_alive()
        is_lost = process is not None and not (process.is_alive and process.is_connected)
        if target is None:
            if process is None or is_lost:
                self._failure = "HAProxy has exited, and starts again when a manager is reachable"
                self._report()
        elif is_lost:
            self._ticks = 0
            await self._converge(target)
        elif self._failure:
            if self._ticks % RETRY_TICKS == 0:
                await self._converge(target)
        elif self._avoided != self._hangs.avoided:
            log.info("proxy_weights_changed", avoided=sorted(self._hangs.avoided))
            await self._converge(target)
        elif self._ticks % UPKEEP_TICKS == QUIET_TICKS:
            # This also notices that HAProxy's package has been upgraded.
            if process is not None:
                process.check_libraries()
            layout = None if process is None else process.layout
            await self._converge(target, must_reload=layout is not None and plan.is_worn(layout))

    async def _collect_retired(self) -> None:
        for process in list(self._retired):
            if not process.is_alive:
                self._retired.remove(process)
                await process.end()
            elif process.is_connected:
                try:
                    if not await process.has_clients():
                        await self._read_counters(process)
                        process.disconnect()
                except RuntimeFailedError as error:
                    log.warning("proxy_not_read", pid=process.pid, error=error.message)

    async def _abort_stalled(self) -> None:
        while True:
            # Only a reading of the counters during this pause shows that no request is waiting.
            self._was_idle = False
            await asyncio.sleep(TICK_SECONDS)
            try:
                if not self._was_idle and (count := await asyncio.to_thread(stalled.abort_stalled)):
                    log.info("proxy_connections_aborted", count=count)
            except OSError as error:
                log.warning("proxy_connections_not_aborted", error=reason_of(error))
                await asyncio.sleep(UPKEEP_TICKS * TICK_SECONDS)
