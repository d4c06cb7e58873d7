"""One running process of HAProxy, with the layout that it holds.

`NUMBER.2.json` in the run directory has the layout, for the next daemon. The file is absent while
commands are under way, so a crash cannot leave a wrong one.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Collection
from pathlib import Path

import msgspec
import structlog

from proto.errors import RuntimeFailedError, reason_of
from proto.ids import TaskID
from proto.routing.proxy import REQUEST_SECONDS, RouteCounters
from worker.proxy import maps, plan
from worker.proxy.control import REPLY_SECONDS_MAX, Control, is_error
from worker.proxy.counters import Tally, parse_stat
from worker.proxy.launch import PROGRAM
from worker.proxy.plan import Layout, Plan, ServerName
from worker.proxy.sessions import has_response, list_old_sessions
from worker.proxy.target import Target
from worker.runtime.linux import procfs, spawn

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# Each format of the layout has its own file. After a downgrade the daemon then finds none, and
# replaces the process. The former format has no pools, and is a subset of the present one.
_LAYOUT, _FORMER_LAYOUT = "2.json", "json"
_POLL_SECONDS = 0.005
STREAM_SECONDS = 2.0
"""A response that has begun, and is still open this long after its request, is a stream."""
# For more backends than these, one query of all is faster.
_SINGLE_QUERIES_MAX, _ALL = 50, "-1"


class Process:
    """A process of HAProxy.

    Attributes:
        number: counts the processes of this run directory.
        layout: None if it is unknown.
        is_exact: False after a failed or interrupted change; then the process must be replaced.
        was_idle: whether it has had no client between the last two calls of `counters`.
        is_outdated: True once `check_libraries` has found one that was replaced.
        deleted_at_start: see `note_libraries`.
    """

    def __init__(self, directory: Path, number: int) -> None:
        self.number = number
        self.layout: Layout | None = None
        self.is_exact = False
        self.was_idle = False
        self.is_outdated = False
        self.deleted_at_start = self._tolerated = frozenset[str]()
        # Its number of requests when the counters were last read, if it had no client then.
        self._settled_requests: str | None = None
        self._directory = directory
        self.pid = int(self._file("pid").read_text().strip() or 0)
        self._started = procfs.start_time(self.pid) or 0
        self._control: Control | None = None
        self._tally = Tally()
        self._draining: set[ServerName] = set()

    def _file(self, suffix: str) -> Path:
        return self._directory / f"{self.number}.{suffix}"

    @property
    def is_alive(self) -> bool:
        """Whether the process still runs."""
        return procfs.start_time(self.pid) == self._started

    @property
    def is_connected(self) -> bool:
        """Whether the process takes commands."""
        return self._control is not None

    async def connect(self, layout: Layout | None) -> None:
        """Connect to a new process with this layout, or with None to one of a previous daemon.

        Raises:
            RuntimeFailedError: it does not answer.
        """
        self._control = await Control.connect(self._file("sock"))
        if layout is not None:
            self._record(layout)
            return
        try:
            with contextlib.suppress(FileNotFoundError):
                self._file(_FORMER_LAYOUT).replace(self._file(_LAYOUT))
            self.layout = msgspec.json.decode(self._file(_LAYOUT).read_bytes(), type=Layout)
        except (OSError, msgspec.DecodeError) as error:
            log.info("proxy_layout_unknown", reason=reason_of(error))
            return
        self.is_exact = True
        self._draining = {
            (backend, name)
            for backend, servers in self.layout.servers.items()
            for name, server in servers.items()
            if not server.weight
        }
        # The previous daemon has reported nearly all of these.
        await self.counters()

    def note_libraries(self, predecessor: Process | None) -> None:
        """Record the libraries that are already deleted when the process has just started.

        Once, that may be a race with an upgrade. Twice in a row, no reload would cure it.
        """
        self.deleted_at_start = procfs.list_deleted_code(self.pid)
        if predecessor is not None and predecessor.deleted_at_start:
            self._tolerated = self.deleted_at_start

    def check_libraries(self) -> None:
        """Set `is_outdated` if a library that the process has mapped was replaced."""
        if replaced := procfs.list_deleted_code(self.pid) - self._tolerated:
            log.info("proxy_libraries_replaced", pid=self.pid, paths=sorted(replaced))
            self.is_outdated = True

    def _record(self, layout: Layout) -> None:
        self.layout, self.is_exact = layout, True
        try:
            self._file(_LAYOUT).write_bytes(msgspec.json.encode(layout))
        except OSError as error:
            # This only costs the next daemon a reload.
            log.warning("proxy_layout_not_saved", error=reason_of(error))

    async def _send(self, commands: list[str]) -> list[str]:
        if self._control is None:
            raise RuntimeFailedError("the connection to HAProxy is closed")
        try:
            return await self._control.send(commands)
        except RuntimeFailedError:
            self.disconnect()
            raise

    async def change(self, routes: Plan, target: Target, rejected: Collection[str]) -> list[str]:
        """Carry out a plan, and load the certificates of its target.

        Returns: the keys of certificates that HAProxy did not take.

        Raises:
            RuntimeFailedError: it does not answer, or has refused a command.
        """
        layout = routes.layout
        added, removed = plan.plan_certificates(layout, target, rejected)
        if not (routes.commands or added or removed):
            return []
        was_exact, self.is_exact = self.is_exact, False
        self._file(_LAYOUT).unlink(missing_ok=True)
        loaded, refused = dict(layout.certificates), []
        for certificate in added:
            name = plan.certificate_name(certificate)
            if len(certificate.pem) < plan.PAYLOAD_BYTES_MAX:
                replies = await self._send(plan.add_certificate(layout, certificate))
                if "Success!" in replies[-1]:
                    loaded[certificate.key] = name
                    continue
                await self._send([f"abort ssl cert {name}", f"del ssl cert {name}"])
            refused.append(certificate.key)
        commands = list(routes.commands)
        # A refused certificate may be meant to replace one of these.
        for key in [] if refused else removed:
            commands += plan.remove_certificate(layout, key)
            del loaded[key]
        self.layout = msgspec.structs.replace(layout, certificates=loaded)
        replies = await self._send(commands)
        enabled = {(b, name) for b, name in self._draining if layout.servers[b][name].weight}
        self._draining = (self._draining - enabled) | set(routes.disabled)
        for command, reply in zip(commands, replies, strict=True):
            if is_error(reply):
                raise RuntimeFailedError(f"HAProxy refused `{command}`: {reply.strip()}")
        if was_exact:
            self._record(self.layout)
        return refused

    def draining(self) -> set[TaskID]:
        """Return the tasks that get no more requests from this process, but may still have one."""
        servers = {} if self.layout is None else self.layout.servers
        return {servers[backend][name].task_id for backend, name in self._draining}

    async def busy(self, tasks: Collection[TaskID]) -> set[TaskID]:
        """Return those of some draining tasks that have a request or a tunnel in flight."""
        servers = {} if self.layout is None else self.layout.servers
        asked = {(b, name) for b, name in self._draining if servers[b][name].task_id in tasks}
        if not asked:
            return set()
        backends = sorted({backend for backend, _ in asked})
        if len(backends) > _SINGLE_QUERIES_MAX:
            backends = [_ALL]
        replies = await self._send([f"show stat {backend} 4 -1" for backend in backends])
        active = {(r.backend, r.server) for text in replies for r in parse_stat(text) if r.active}
        self._draining -= asked - active
        return {servers[backend][name].task_id for backend, name in asked & active}

    async def close_streams(self, tasks: Collection[TaskID]) -> None:
        """Close the streams to some draining tasks, and the requests that have had their time."""
        servers = {} if self.layout is None else self.layout.servers
        names = {(b, name) for b, name in self._draining if servers[b][name].task_id in tasks}
        if names:
            (reply,) = await self._send(["show sess"])
            old = list_old_sessions(reply, names, REQUEST_SECONDS)
            young = sorted(set(list_old_sessions(reply, names, STREAM_SECONDS)) - set(old))
            dumps = await self._send([f"show sess {session}" for session in young])
            old += [key for key, dump in zip(young, dumps, strict=True) if has_response(dump)]
            await self._send([f"shutdown session {session}" for session in old])

    async def counters(self) -> list[RouteCounters]:
        """Return what the process has counted since the previous call."""
        if self.layout is None:
            return []
        # The statistics have a row for each backend and server, so they cost far more than this.
        (info,) = await self._send(["show info"])
        requests = _read_field(info, "CumReq") if _read_field(info, "CurrConns") == "0" else None
        self.was_idle = bool(requests) and requests == self._settled_requests
        if self.was_idle:
            return []
        (reply,) = await self._send(["show stat -1 6 -1"])
        self._settled_requests = requests
        rows = list(parse_stat(reply))
        if self._tally.has_new_errors(rows):
            (failures,) = await self._send([f"show map {maps.FAILURES}"])
            self._tally.note_visitors(failures)
        return self._tally.advance(rows, self.layout)

    async def keep_alive(self) -> None:
        """Show the process that it has a daemon; without one it may exit."""
        try:
            await self._send([f"set map {maps.DAEMON} {maps.SEEN} 1"])
        except RuntimeFailedError as error:
            log.warning("proxy_not_changed", pid=self.pid, error=error.message)

    async def has_clients(self) -> bool:
        """Tell whether a client is still connected."""
        return await self._info("CurrConns") != "0"

    async def _info(self, name: str) -> str:
        (reply,) = await self._send(["show info"])
        return _read_field(reply, name)

    async def retire(self) -> None:
        """Make the process close its listeners, and pass all further requests to its successor."""
        procfs.send_signal(self.pid, self._started, signal.SIGUSR1)
        self._file(_LAYOUT).unlink(missing_ok=True)
        self._file("sock").unlink(missing_ok=True)
        try:
            async with asyncio.timeout(REPLY_SECONDS_MAX):
                while self.is_connected:
                    if await self._info("Stopping") == "1":
                        break
                    await asyncio.sleep(_POLL_SECONDS)
        except (RuntimeFailedError, TimeoutError) as error:
            log.warning("proxy_not_retired", pid=self.pid, error=reason_of(error))
            await self.end()
        servers = {} if self.layout is None else self.layout.servers
        self._draining = {(backend, name) for backend in servers for name in servers[backend]}

    def disconnect(self) -> None:
        """Close the connection; the process keeps running."""
        if self._control is not None:
            self._control.close()
            self._control = None

    async def ended(self) -> None:
        """Return when the process has exited."""
        descriptor = procfs.open_pidfd(self.pid, self._started)
        if descriptor is not None:
            try:
                await spawn.readable(descriptor)
            finally:
                os.close(descriptor)

    async def end(self) -> None:
        """Kill the process if it still runs, and remove its files."""
        self.disconnect()
        procfs.send_signal(self.pid, self._started, signal.SIGKILL)
        try:
            async with asyncio.timeout(spawn.KILLED_SECONDS_MAX):
                await self.ended()
        except TimeoutError:
            log.warning("proxy_not_ended", pid=self.pid)
        procfs.reap(self.pid, self._started)
        self.remove_files()

    def remove_files(self) -> None:
        """Remove the files of a process that has exited."""
        for suffix in ("pid", "sock", _LAYOUT, _FORMER_LAYOUT):
            self._file(suffix).unlink(missing_ok=True)


def _read_field(info: str, name: str) -> str:
    return info.partition(f"\n{name}: ")[2].partition("\n")[0]


def find_processes(directory: Path) -> list[Process]:
    """Return the processes of a previous daemon, oldest first; kill one that was still starting."""
    numbers = sorted(int(path.stem) for path in directory.glob("*.pid") if path.stem.isdecimal())
    recorded = [Process(directory, number) for number in numbers]
    running = set(procfs.find_by_argument({PROGRAM}, str(directory)))
    for pid in running - {process.pid for process in recorded}:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    for process in recorded:
        if process.pid not in running:
            process.remove_files()
    return [process for process in recorded if process.pid in running]
