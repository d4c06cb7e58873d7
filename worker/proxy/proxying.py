"""Passes the managers' updates to this node's HTTPS proxy, and reports back.

The proxy's code is loaded only when the node is to run one. Its state has private keys, and is
kept in memory only: after a restart of the daemon, HAProxy serves on as it is until a manager has
sent the state again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog

from proto.errors import SwarmError, reason_of
from proto.ids import TaskID
from proto.networking.networks import NetworkUpdate
from proto.objects import ProxyStatus
from proto.routing.proxy import ProxyConfig, ProxyState, ProxyUpdate, RoutedServer
from proto.system.backoff import Backoff
from proto.system.waiting import cancel_tasks

if TYPE_CHECKING:
    from proto.monitoring.metrics import Family
    from proto.routing.proxywire import WireRequest
    from worker.proxy.meter import Report, TrafficMeter
    from worker.proxy.supervisor import Proxy

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

BUSY_SECONDS_MIN, BUSY_SECONDS_MAX = 0.02, 0.5
"""How often the proxy is asked whether the requests to removed tasks have ended."""
REPORT_SECONDS = 2.0
"""The pause after a report of the status, since the leader limits their rate."""
RETRY_SECONDS = 1.0
"""How soon the proxy takes a port that a container has given up."""

Confirm = Callable[[Sequence[TaskID]], Awaitable[None]]


def updated(state: ProxyState, update: ProxyUpdate) -> ProxyState:
    """Return a proxy's state after an update; the parts that it leaves stay the same objects."""
    routes, certificates, servers = state.routes, state.certificates, dict(state.servers)
    if update.routes or update.removed_routes:
        gone = set(update.removed_routes)
        routes = {name: route for name, route in routes.items() if name not in gone}
        routes |= {route.name: route for route in update.routes}
    if update.certificates or update.removed_certificates:
        gone = set(update.removed_certificates)
        certificates = {host: found for host, found in certificates.items() if host not in gone}
        certificates |= {found.host: found for found in update.certificates}
    keys = {key[:2] for key in (*update.removed_servers, *(new.key for new in update.servers))}
    changed = {key: {server.task_id: server for server in servers.pop(key, ())} for key in keys}
    for service_id, port, task_id in update.removed_servers:
        changed[service_id, port].pop(task_id, None)
    for new in update.servers:
        changed[new.service_id, new.port][new.server.task_id] = new.server
    for key, found in sorted(changed.items()):
        if found:
            servers[key] = tuple(found[task_id] for task_id in sorted(found))
    return ProxyState(
        config=update.config,
        routes=routes,
        servers=servers,
        certificates=certificates,
        awaited=update.awaited,
    )


def add_servers(state: ProxyState, added: Sequence[RoutedServer]) -> ProxyState:
    """Return a state with those of some servers that it lacks."""
    lacking = tuple(new for new in added if new.server not in state.servers.get(new.key[:2], ()))
    update = ProxyUpdate(config=state.config, servers=lacking, awaited=state.awaited)
    return updated(state, update) if lacking else state


def _ports_of(config: ProxyConfig) -> tuple[int, int]:
    return config.http_port, config.https_port


class NodeProxy:
    """This node's proxy, while the managers want one.

    Attributes:
        proxy: the supervisor of HAProxy; None while the node runs none.
        is_running: tells whether a task of this node runs; set by the agent.
    """

    def __init__(
        self,
        run_dir: Path,
        state_dir: Path,
        report: Callable[[], Awaitable[None]],
        published: Callable[[], Mapping[int, str]] = dict,
        report_traffic: Report | None = None,
        *,
        relay_webhooks: Callable[[Path], Coroutine[object, object, None]] | None = None,
    ) -> None:
        """Start nothing.

        Args:
            run_dir: the proxy's own directory for sockets.
            state_dir: its own directory for logs.
            report: sends `status` to the managers.
            published: returns the TCP ports that containers publish, with their names.
            report_traffic: sends the proxy's counts to the managers; without it none are read.
            relay_webhooks: serves a socket for the webhooks of git servers, until cancelled.
        """
        self._relay_webhooks = relay_webhooks
        self._relaying: asyncio.Task[None] | None = None
        self._report_traffic = report_traffic
        self._meter: TrafficMeter | None = None
        self._metering: asyncio.Task[None] | None = None
        self._published = published
        # The settings that HAProxy was given; they keep the former ports while there is a conflict.
        self._config: ProxyConfig | None = None
        self._conflict = ""
        self._retrying: asyncio.Task[None] | None = None
        self._run_dir, self._state_dir = run_dir, state_dir
        self._report = report
        self.proxy: Proxy | None = None
        self.is_running: Callable[[TaskID], bool] = lambda _task_id: False
        self._state = ProxyState()
        self._own_servers: tuple[RoutedServer, ...] = ()
        self._own_served: list[RoutedServer] = []
        self._serving_own: asyncio.Task[None] | None = None
        self._settings_version = 0
        self._network_error = ""
        self._reported: ProxyStatus | None = None
        # Held from asking the proxy until its answer is sent, so that it fits the version.
        self._lock = asyncio.Lock()
        self._watching: asyncio.Task[None] | None = None
        self._reporting: asyncio.Task[None] | None = None

    async def read_access_log(self) -> list[WireRequest]:
        """Return the last requests in the access log, the newest first."""
        from worker.proxy import accesslog  # noqa: PLC0415 -- only with a proxy

        return await asyncio.to_thread(accesslog.read_tail, self._state_dir / accesslog.NAME)

    @property
    def status(self) -> ProxyStatus | None:
        """What the node's description says of its proxy."""
        if self.proxy is None:
            return None
        own = self.proxy.status
        return ProxyStatus(
            settings_version=self._settings_version,
            is_running=own.is_running,
            error=self._conflict or own.error or self._network_error,
            ports=_ports_of(self._config) if self._config and own.is_running else (),
        )

    def families(self) -> list[Family]:
        """Return the metrics of the routes."""
        return [] if self._meter is None else self._meter.families()

    def count_requests(self) -> dict[str, tuple[int, int]]:
        """Return the requests and the errors of each route since the proxy has started."""
        return {} if self._meter is None else self._meter.count_requests()

    async def adopt(self) -> None:
        """Take over the HAProxy that an earlier daemon has left."""
        if self.proxy is None and self._run_dir.is_dir() and any(self._run_dir.iterdir()):
            await self._started()

    async def follow(self, update: NetworkUpdate, confirm: Confirm, network_error: str) -> None:
        """Apply an update, after the kernel has it.

        Args:
            update: the update.
            confirm: tells the managers that it is applied, with the removed tasks that still have
                requests in flight. It is called again whenever these change.
            network_error: why the kernel does not have the update, which is then not confirmed.
        """
        async with self._lock:
            if self._watching is not None:
                self._watching.cancel()
            await self._apply(update)
            self._network_error = network_error
            self._status_changed()
            if network_error:
                return
            busy = frozenset() if self.proxy is None else await self.proxy.busy()
            await confirm(sorted(busy))
            if busy:
                self._watching = asyncio.create_task(self._watch(busy, confirm))

    def tasks_changed(self) -> None:
        """Serve the node's own tasks that run now, which the leader may not hear of."""
        is_idle = self._serving_own is None or self._serving_own.done()
        if is_idle and self._is_own_stale():
            self._serving_own = asyncio.create_task(self._serve_own())

    def _list_own(self) -> list[RoutedServer]:
        return [own for own in self._own_servers if self.is_running(own.server.task_id)]

    def _is_own_stale(self) -> bool:
        return self._config is not None and self._list_own() != self._own_served

    async def _serve_own(self) -> None:
        async with self._lock:
            while self.proxy is not None and self._is_own_stale():
                await self._serve(self.proxy)

    async def remove(self) -> None:
        """Stop HAProxy, as the node leaves its cluster."""
        async with self._lock:
            await self.adopt()
            await self._stop()

    async def close(self) -> None:
        """Stop supervising; HAProxy serves on."""
        proxy, self.proxy = self.proxy, None
        tasks = list(
            filter(None, (self._watching, self._reporting, self._retrying, self._serving_own))
        )
        self._watching = self._reporting = self._retrying = self._serving_own = None
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self._stop_meter()
        await self._stop_relay()
        self._forget()
        if proxy is not None:
            await proxy.close()

    async def _apply(self, update: NetworkUpdate) -> None:
        if update.proxy_access is not None:
            self._own_servers = update.proxy_access.own_servers
        if update.proxy is not None:
            self._state = updated(ProxyState() if update.is_complete else self._state, update.proxy)
            await self._serve(self.proxy or await self._started())
            self._settings_version = update.proxy.settings_version
        elif update.is_complete:
            await self._stop()
        elif self.proxy is not None and self._is_own_stale():
            await self._serve(self.proxy)

    async def _serve(self, proxy: Proxy) -> None:
        """Apply the state, but take no port from a container, although HAProxy could bind it."""
        self._own_served = self._list_own()
        state, former = add_servers(self._state, self._own_served), self._config
        new = set(_ports_of(state.config))
        if former is not None or proxy.status.is_running:
            new -= set(_ports_of(former or state.config))
        published = self._published() if new else {}
        self._conflict = "; ".join(
            f"port {port}/tcp is published by container {published[port]}"
            for port in sorted(new & published.keys())
        )
        if self._conflict:
            if self._retrying is None or self._retrying.done():
                self._retrying = asyncio.create_task(self._retry())
            if former is None:
                return
            kept = msgspec.structs.replace(
                state.config, http_port=former.http_port, https_port=former.https_port
            )
            state = msgspec.structs.replace(state, config=kept)
        self._config = state.config
        if state.config.has_webhooks:
            self._start_relay()
        else:
            await self._stop_relay()
        await proxy.apply(state)

    def _start_relay(self) -> None:
        from worker.proxy import config, launch  # noqa: PLC0415 -- only with a proxy

        async def relay() -> None:
            if self._relay_webhooks is not None:
                try:
                    path = launch.create_chroot(self._run_dir) / config.WEBHOOK_SOCKET
                    await self._relay_webhooks(path)
                except OSError as error:  # The next update tries again.
                    log.warning("webhook_socket_failed", error=reason_of(error))

        if self._relaying is None or self._relaying.done():
            self._relaying = asyncio.create_task(relay())

    async def _stop_relay(self) -> None:
        relaying, self._relaying = self._relaying, None
        if relaying is not None:
            await cancel_tasks([relaying])

    async def _retry(self) -> None:
        while self._conflict:
            await asyncio.sleep(RETRY_SECONDS)
            async with self._lock:
                if self._conflict and self.proxy is not None:
                    await self._serve(self.proxy)
                    self._status_changed()

    def _forget(self) -> None:
        self._state, self._config = ProxyState(), None
        self._settings_version, self._conflict, self._own_servers = 0, "", ()

    async def _started(self) -> Proxy:
        from worker.proxy.supervisor import Proxy  # noqa: PLC0415 -- only when used

        proxy = self.proxy = Proxy(self._run_dir, self._state_dir, on_status=self._status_changed)
        await proxy.adopt()
        if self._report_traffic is not None:
            from worker.proxy.meter import TrafficMeter  # noqa: PLC0415 -- likewise

            self._meter = TrafficMeter(proxy.counters, self._route_names, self._report_traffic)
            self._metering = asyncio.create_task(self._meter.run())
        return proxy

    def _route_names(self) -> Mapping[str, object] | None:
        return self._state.routes if self._settings_version else None

    async def _stop_meter(self) -> None:
        metering, self._metering, self._meter = self._metering, None, None
        if metering is not None:
            metering.cancel()
            await asyncio.wait([metering])

    async def _stop(self) -> None:
        self._forget()
        await self._stop_meter()
        await self._stop_relay()
        if (proxy := self.proxy) is not None:
            await proxy.apply(None)
            self.proxy = None
            await proxy.close()

    async def _watch(self, told: frozenset[TaskID], confirm: Confirm) -> None:
        backoff = Backoff(BUSY_SECONDS_MIN, BUSY_SECONDS_MAX)
        while told:
            await asyncio.sleep(backoff.next_seconds())
            async with self._lock:
                busy = frozenset() if self.proxy is None else await self.proxy.busy()
                if busy == told:
                    continue
                try:
                    await confirm(sorted(busy))
                except SwarmError as error:
                    # The next session begins with an update, which is confirmed in turn.
                    log.info("ended_requests_not_reported", reason=error.message)
                    return
                told = busy

    def _status_changed(self) -> None:
        is_idle = self._reporting is None or self._reporting.done()
        if is_idle and self._is_status_new():
            self._reporting = asyncio.create_task(self._keep_reported())

    def _is_status_new(self) -> bool:
        is_starting = self.proxy is not None and not self._settings_version
        return not is_starting and self.status != self._reported

    async def _keep_reported(self) -> None:
        while self._is_status_new():
            self._reported = self.status
            try:
                await self._report()
            except SwarmError as error:
                # The node's next registration has the status.
                log.info("proxy_status_not_reported", reason=error.message)
            await asyncio.sleep(REPORT_SECONDS)
