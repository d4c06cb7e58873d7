"""`UserBridges`: keeps the bridges of user-defined networks, their rules and their ports.

The shell around `devices` and `rules`. Changes of the bridges and the periodic check run one at a
time; containers are connected concurrently. Rules are set before a bridge comes up. A bridge that
cannot be created affects only its own network, and is tried again by every check.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from pathlib import Path

import structlog

from overlay.bridges import devices, rules
from overlay.bridges.devices import BridgePort
from overlay.bridges.options import Bridge
from overlay.gwbridge import isolation_rules, links
from overlay.gwbridge.links import CHECK_SECONDS
from overlay.hostfirewall.host import FIREWALL_SECONDS_MAX, FirewallOpenings
from overlay.instance import Instance
from overlay.kernel.conntrack import NETLINK_NETFILTER
from overlay.kernel.netlink import NetlinkSocket
from overlay.kernel.netns import in_new_thread, uncancelled
from overlay.kernel.nft import Nft, NftError, closing_soon, open_nft
from proto.errors import RuntimeFailedError, SwarmError, reason_of
from proto.ids import ContainerID, NetworkID

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class UserBridges:
    """The bridges of one daemon's user-defined networks.

    Attributes:
        on_lost: is called with a container whose interface another program has deleted.
    """

    def __init__(self, instance: Instance) -> None:
        """Change nothing yet; `instance` is the result of `Instance.of_user_bridges`."""
        self.on_lost: Callable[[ContainerID], None] = lambda _: None
        self._instance = instance
        self._lock = asyncio.Lock()
        self._bridges: dict[NetworkID, Bridge] = {}
        self._indexes: dict[NetworkID, int] = {}
        self._failures: dict[NetworkID, SwarmError] = {}
        self._ports: dict[ContainerID, dict[NetworkID, BridgePort]] = {}
        self._exposed: dict[ContainerID, rules.ExposedPorts] = {}
        # Whether bridged frames pass the IP hooks, so that ports need other flags.
        self._is_filtered = False
        # The rules that were written last, their listing then, and the generation last compared.
        self._text = ""
        # None: another program changed rules while ours were written, so they are written again.
        self._listing: str | None = ""
        self._generation = -1
        self._described: tuple[Sequence[Bridge], Sequence[rules.ExposedPorts]] | None = None
        self._openings = FirewallOpenings(instance)
        self._opened_for: tuple[str, ...] | None = None
        self._opened = asyncio.Condition()
        self._must_open = asyncio.Event()
        self._upkeep: list[asyncio.Task[None]] = []

    def get(self, network_id: NetworkID) -> Bridge | None:
        """Return the bridge of a network; None if it has another driver."""
        return self._bridges.get(network_id)

    async def start(self, bridges: Sequence[Bridge], live: Collection[BridgePort]) -> None:
        """Create or adopt the bridges; keep the ports of live containers, and remove all others.

        Raises:
            RuntimeFailedError: the kernel refused, or nftables is not installed.
        """

        def adopt() -> list[BridgePort]:
            with NetlinkSocket() as route:
                host = devices.observe(route)
                links.delete_links(route, devices.stale_ports(self._instance, live, host))
            return [port for port in live if devices.finished_link(self._instance, port, host)]

        self._ports = {}
        for port in await in_kernel("adopt bridge networks", adopt):
            self._ports.setdefault(port.container_id, {})[port.network_id] = port
        await self.follow(bridges)

    def describe(self, port: BridgePort) -> None:
        """Complete what is known of a port that `start` has adopted."""
        if port.network_id in self.networks_of(port.container_id):
            self._ports[port.container_id][port.network_id] = port

    async def check(self, bridge: Bridge) -> None:
        """Refuse a bridge whose name or subnet another interface of the node has.

        Raises:
            SwarmError: see `devices.refuse_conflict`.
        """

        def check() -> None:
            with NetlinkSocket() as route:
                devices.refuse_conflict(self._instance, bridge, devices.observe(route))

        await in_kernel("list the node's interfaces", check)

    async def follow(self, bridges: Sequence[Bridge]) -> None:
        """Have exactly these bridges; `require` tells whether one of them could be created.

        Raises:
            RuntimeFailedError: the kernel refused the rules.
        """
        if bridges and not self._upkeep:
            work = (self._check_for_ever(), self._keep_firewalls_open())
            self._upkeep = [asyncio.create_task(job) for job in work]
        async with self._lock:
            self._bridges = {bridge.network_id: bridge for bridge in bridges}
            await self._reconcile(is_repair=False)
        if not self._upkeep:
            return
        self._must_open.set()
        # A reload of firewalld may take longer; then it goes on in the background.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(FIREWALL_SECONDS_MAX), self._opened:
                await self._opened.wait_for(lambda: self._opened_for == self._names())

    async def require(self, network_id: NetworkID) -> None:
        """Make sure that a network has its bridge.

        Raises:
            SwarmError: why it cannot be created.
        """
        if network_id not in self._indexes:
            async with self._lock:
                await self._reconcile(is_repair=False)
        if network_id in self._failures:
            raise self._failures[network_id].with_traceback(None)

    def networks_of(self, container_id: ContainerID) -> Collection[NetworkID]:
        """Return the networks on which a container has an interface."""
        return self._ports.get(container_id, {}).keys()

    async def connect(self, port: BridgePort, namespace: Path) -> None:
        """Give a container its interface on a bridge; a failure leaves nothing of it.

        Raises:
            SwarmError: the bridge cannot be created, or the kernel refused.
        """
        await self.require(port.network_id)
        bridge = self._bridges[port.network_id]
        what = f"connect container {port.container_id[:12]} to network {bridge.network}"

        def connect() -> None:
            finish = devices.finish_port(
                self._instance, bridge, port, is_filtered=self._is_filtered
            )
            try:
                devices.connect(port, bridge, self._indexes[port.network_id], namespace, finish)
            except OSError:
                devices.disconnect([port])
                raise
            self._ports.setdefault(port.container_id, {})[port.network_id] = port

        try:
            await in_kernel(what, connect)
        except RuntimeFailedError:
            # Another program may have deleted the bridge since the last check.
            index = self._indexes.pop(port.network_id, None)
            await self.require(port.network_id)
            if self._indexes[port.network_id] == index:
                raise
            await in_kernel(what, connect)

    async def disconnect(self, container_id: ContainerID, kept: Collection[NetworkID] = ()) -> None:
        """Remove a container's interfaces, except those on some networks; idempotent.

        Raises:
            RuntimeFailedError: the kernel refused.
        """
        ports = self._ports.get(container_id, {})
        gone = [port for network_id, port in ports.items() if network_id not in kept]
        if gone:
            what = f"disconnect container {container_id[:12]}"
            await in_kernel(what, partial(devices.disconnect, gone))
        for port in gone:
            ports.pop(port.network_id, None)
        if not ports:
            self._ports.pop(container_id, None)

    async def expose(self, container_id: ContainerID, ports: rules.ExposedPorts | None) -> None:
        """Say which ports of a container are published, where its bridge has direct access.

        Raises:
            RuntimeFailedError: the kernel refused the rules.
        """
        if ports == self._exposed.get(container_id):
            return
        async with self._lock:
            if ports is None:
                del self._exposed[container_id]
            else:
                self._exposed[container_id] = ports
            await self._reconcile(is_repair=False)

    async def close(self) -> None:
        """Stop checking. Bridges and rules stay, so containers keep their networks."""
        tasks, self._upkeep = self._upkeep, []
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _names(self) -> tuple[str, ...]:
        """Return the names of the bridges that exist; a foreign link must not be opened."""
        found = (bridge for key, bridge in self._bridges.items() if key in self._indexes)
        return tuple(sorted(bridge.name for bridge in found))

    async def _keep_firewalls_open(self) -> None:
        while True:
            self._must_open.clear()
            names = self._names()
            if names:
                await uncancelled(in_new_thread(partial(self._openings.ensure, names)))
            elif self._opened_for:
                await uncancelled(in_new_thread(self._openings.remove))
            async with self._opened:
                self._opened_for = names
                self._opened.notify_all()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CHECK_SECONDS):
                    await self._must_open.wait()

    async def _check_for_ever(self) -> None:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            try:
                async with self._lock:
                    if self._bridges:
                        await self._reconcile(is_repair=True)
            except SwarmError as error:
                log.warning("bridge_networks_not_repaired", reason=reason_of(error))

    async def _reconcile(self, *, is_repair: bool) -> None:
        """Compare everything with the kernel; the caller holds the lock."""
        ports = [port for found in list(self._ports.values()) for port in list(found.values())]
        work = partial(self._apply, ports, list(self._exposed.values()), is_repair=is_repair)
        for port in await in_kernel("change bridge networks", work):
            # A container that was disconnected meanwhile has lost nothing.
            found = self._ports.get(port.container_id, {})
            if found.get(port.network_id) is port:
                del found[port.network_id]
                self.on_lost(port.container_id)

    def _apply(
        self, ports: Sequence[BridgePort], exposed: Sequence[rules.ExposedPorts], *, is_repair: bool
    ) -> list[BridgePort]:
        """Change the kernel, and return the ports whose veths are gone."""
        with NetlinkSocket() as route:
            host = devices.observe(route)
            stale = devices.stale_bridges(self._instance, self._bridges.values(), host)
            if stale:
                links.delete_promptly(stale)
                host = devices.observe(route)
            failures: dict[NetworkID, SwarmError] = {}
            for network_id, bridge in self._bridges.items():
                try:
                    devices.refuse_conflict(self._instance, bridge, host)
                except SwarmError as error:
                    failures[network_id] = error
            bridges = [bridge for key, bridge in self._bridges.items() if key not in failures]
            was_filtered = self._is_filtered
            if bridges or stale or self._text:
                self._set_rules(bridges, exposed, is_repair=is_repair)
            indexes = self._ensure(bridges, host, route, failures, is_repair=is_repair)
            for network_id in failures.keys() - self._failures.keys():
                log.warning("bridge_not_created", reason=failures[network_id].message)
            self._indexes, self._failures = indexes, failures
            is_switched = was_filtered != self._is_filtered
            return self._repair_ports(ports, host, route, is_switched=is_switched)

    def _ensure(
        self,
        bridges: Iterable[Bridge],
        host: devices.HostState,
        route: NetlinkSocket,
        failures: dict[NetworkID, SwarmError],
        *,
        is_repair: bool,
    ) -> dict[NetworkID, int]:
        indexes = {}
        for bridge in bridges:
            try:
                index, is_changed = devices.ensure_bridge(self._instance, bridge, host, route)
            except OSError as error:
                failures[bridge.network_id] = RuntimeFailedError(
                    f"cannot create the bridge of network {bridge.network}: {reason_of(error)}"
                )
                continue
            indexes[bridge.network_id] = index
            if is_changed and is_repair:
                log.warning("bridge_repaired", network=bridge.network)
        return indexes

    def _repair_ports(
        self,
        ports: Iterable[BridgePort],
        host: devices.HostState,
        route: NetlinkSocket,
        *,
        is_switched: bool,
    ) -> list[BridgePort]:
        lost, requests = [], []
        for port in ports:
            link, index = (
                devices.finished_link(self._instance, port, host),
                self._indexes.get(port.network_id),
            )
            if link is None:
                lost.append(port)
            elif index is not None and (is_switched or link.master != index or not link.is_up):
                bridge = self._bridges[port.network_id]
                requests += [
                    devices.enslave(port, bridge, index),
                    devices.finish_port(
                        self._instance, bridge, port, is_filtered=self._is_filtered
                    ),
                ]
        for error in route.attempt(requests):
            log.info("bridge_port_not_repaired", reason=reason_of(error))
        return lost

    def _set_rules(
        self, bridges: Sequence[Bridge], exposed: Sequence[rules.ExposedPorts], *, is_repair: bool
    ) -> None:
        """Write the rules if they have to change, or another program has changed them."""
        is_same = self._described == (bridges, exposed)
        text = self._text if is_same else rules.table_text(self._instance, bridges, exposed)
        generation = _read_generation()
        is_filtered = links.has_bridge_netfilter()
        if (text, generation, is_filtered) == (self._text, self._generation, self._is_filtered):
            return
        with closing_soon(open_nft()) as nft:
            if text != self._text or self._listed(nft) != self._listing:
                if is_repair and text == self._text and self._listing is not None:
                    log.warning("bridge_rules_repaired")
                self._described = None
                nft.run(text)
                self._text, self._listing = text, self._listed(nft)
                if _read_generation() > generation + 1:
                    self._listing = None
            is_needed = is_filtered and not all(bridge.has_icc for bridge in bridges)
            self._is_filtered = self._isolate(nft, is_needed=is_needed) and is_filtered
        self._generation, self._described = generation, (bridges, exposed)

    def _listed(self, nft: Nft) -> str:
        table = self._instance.bridges_table
        return _listing(nft, "inet", table)

    def _isolate(self, nft: Nft, *, is_needed: bool) -> bool:
        """Set or remove `isolation_rules`; return False if the kernel does not support them."""
        try:
            listing = _listing(nft, "bridge", self._instance.table)
            if is_needed and not isolation_rules.is_complete(listing):
                nft.run(isolation_rules.table_text(self._instance))
            elif listing and not is_needed:
                nft.run(isolation_rules.delete_text(self._instance))
        except NftError as error:
            log.debug("bridge_ports_not_filtered", reason=error.message)
            return False
        return True


def _read_generation() -> int:
    with closing_soon(NetlinkSocket(NETLINK_NETFILTER)) as netfilter:
        return links.rules_generation(netfilter)


def _listing(nft: Nft, family: str, table: str) -> str:
    """List a table as JSON; "" if it does not exist."""
    if f'"{table}"' not in nft.list_json(f"list tables {family}"):
        return ""
    return nft.list_json(f"list table {family} {table}")


async def in_kernel[T](what: str, function: Callable[[], T]) -> T:
    """Run blocking work in a thread; return only after the thread has ended."""
    try:
        return await uncancelled(in_new_thread(function))
    except OSError as error:
        raise RuntimeFailedError(f"cannot {what}: {reason_of(error)}") from error
