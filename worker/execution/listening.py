"""Waits until a new routed task listens on its ports, and watches whether it still does.

Without a health check, a task counts as running as soon as its process exists. An update would then
take the old tasks from the proxies before any new one can answer.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import select
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet

import structlog

from overlay.kernel import netns
from overlay.ports.listeners import listeners
from proto.errors import reason_of
from proto.ids import TaskID, container_id_of
from proto.system.backoff import Backoff
from worker.network.following import NetworkFollower
from worker.runtime.linux import procfs
from worker.task.events import PortsChecked
from worker.task.machine import Listening, TaskMachine

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

LISTEN_SECONDS_MAX = 90.0
"""After this time a task counts as running all the same; slower programs need a health check."""
CHECK_SECONDS = 3.0
"""How soon it is noticed that a running task has opened or closed a routed port."""
_PAUSE_SECONDS_MIN, _PAUSE_SECONDS_MAX = 0.005, 0.1


async def until_listening(pid: int, wanted: Callable[[], AbstractSet[int]]) -> tuple[int, ...]:
    """Wait until a container listens on some TCP ports; return those that it lacks after a while.

    Args:
        pid: that of its process.
        wanted: returns the ports; none once the wait is pointless.
    """
    process = procfs.pidfd_of(pid)
    if process is None:
        return ()
    loop = asyncio.get_running_loop()
    backoff = Backoff(_PAUSE_SECONDS_MIN, _PAUSE_SECONDS_MAX, factor=1.5)
    deadline = loop.time() + LISTEN_SECONDS_MAX
    try:
        while missing := wanted() - await netns.uncancelled(
            netns.in_new_thread(lambda: _open_ports(process))
        ):
            if loop.time() >= deadline:
                log.warning("routed_ports_not_open", pid=pid, ports=sorted(missing))
                return tuple(sorted(missing))
            await asyncio.sleep(backoff.next_seconds())
    except OSError as error:
        if not _has_exited(process):
            log.warning("routed_ports_not_read", pid=pid, reason=reason_of(error))
    finally:
        os.close(process)
    return ()


class PortWatcher:
    """Reports the routed ports on which tasks do not listen. It is idle without routed tasks."""

    def __init__(
        self,
        networks: NetworkFollower,
        machines: Mapping[TaskID, TaskMachine],
        emit: Callable[[PortsChecked], None],
    ) -> None:
        """Watch nothing yet; `machines` always has the present tasks."""
        self._networks = networks
        self._machines = machines
        self._emit = emit

    async def run(self) -> None:
        """Check regularly, and at once when a route changes, until cancelled."""
        changed = self._networks.routes_changed
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CHECK_SECONDS if self._networks.has_routes else None):
                    await changed.wait()
            changed.clear()
            machines = self._machines.items()
            await self._check({key: known for key, m in machines if (known := m.listening)})
            # While many tasks start, the routes change all the time.
            await asyncio.sleep(_PAUSE_SECONDS_MAX)

    async def recheck(self, task_id: TaskID) -> None:
        """Check a task now, if it had closed ports."""
        machine = self._machines.get(task_id)
        if machine and (known := machine.listening) and known.closed_ports:
            await self._check({task_id: known})

    async def _check(self, tasks: Mapping[TaskID, Listening]) -> None:
        wanted = {key: self._networks.routed_ports(container_id_of(key)) for key in tasks}
        found: dict[int, frozenset[int] | None] = {}
        if pids := [pid for task_id, (pid, _) in tasks.items() if wanted[task_id]]:
            reading = netns.in_new_thread(lambda: {pid: _read_ports(pid) for pid in pids})
            found = await netns.uncancelled(reading)
        for task_id, (pid, known) in tasks.items():
            ports = found.get(pid, frozenset())
            if ports is not None and (closed := tuple(sorted(wanted[task_id] - ports))) != known:
                self._emit(PortsChecked(task_id, closed))


def _read_ports(pid: int) -> frozenset[int] | None:
    """Return the open ports of a process's container; None if they cannot be read."""
    process = None
    try:
        process = procfs.pidfd_of(pid)
        return None if process is None else _open_ports(process)
    except OSError as error:
        if process is None or not _has_exited(process):
            log.warning("routed_ports_not_read", pid=pid, reason=reason_of(error))
        return None
    finally:
        if process is not None:
            os.close(process)


def _open_ports(process: int) -> frozenset[int]:
    """Return the ports that others can connect to; raises `OSError` once the process has exited."""
    netns.enter_namespace(process)
    return frozenset(found.port for found in listeners(("tcp",)) if _is_reachable(found.address))


def _is_reachable(address: str) -> bool:
    """Proxies connect over IPv4. An empty address stands for all of both families."""
    return not address or not (":" in address or ipaddress.ip_address(address).is_loopback)


def _has_exited(process: int) -> bool:
    poll = select.poll()
    poll.register(process, select.POLLIN)
    return bool(poll.poll(0))
