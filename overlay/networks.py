"""`OverlayNetworks`: this node's part of the cluster's overlay networks.

This shell has the waits, locks, threads and log lines around `fabric`, which changes the kernel.
Only one change runs at a time, and waiting removals are done together. Every few seconds everything
is compared with the kernel, to restore what other programs have deleted.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import override

import structlog

from overlay import names
from overlay.api import Attachment, Outlook, Overlays
from overlay.fabric import Fabric
from overlay.gwbridge.links import CHECK_SECONDS, forget_connections
from overlay.instance import Instance
from overlay.kernel import netns
from overlay.kernel.netns import in_new_thread, uncancelled
from overlay.kernel.nft import Nft, open_nft
from overlay.kernel.rtnetlink import Interface, IPAddress
from overlay.loadbalancer.stale_connections import Tracker
from overlay.node import CHECK_SHARE_MAX, DEFAULT_RUN
from overlay.ports.host_programs import KeptPorts
from overlay.ports.localhost import LocalhostRelay
from overlay.ports.ranges import merged
from overlay.state import NetworkState
from overlay.vxlan.members import ConnectedContainer
from overlay.wireguard.tunnel import Tunnel
from proto.clock import SystemClock
from proto.errors import InvalidError, RuntimeFailedError, SwarmError, UnavailableError, reason_of
from proto.ids import ContainerID, NetworkID, NodeID
from proto.networking.examination import (
    NetworkExamination,
    NetworkReport,
    NetworkReports,
    PathExamination,
    PathReport,
)
from proto.networking.networks import MeshPort, NetworkPlace, NetworkUpdate, OverlayPeer

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# The managers' update with a network may come a little after the container that needs it.
NETWORK_SECONDS_MAX = 10.0


class OverlayNetworks(Overlays):
    """The overlay networks of one node, in the network namespace of the process.

    Args:
        node_id: this node.
        run: directory of the namespaces' files, the same as the NAT bridge's.
        instance: the daemon's, the same as the NAT bridge's.
    """

    def __init__(
        self,
        node_id: NodeID,
        run: Path = DEFAULT_RUN,
        *,
        instance: Instance = Instance(),  # noqa: B008 -- frozen
        tunnel: Tunnel | None = None,
    ) -> None:
        """Begin without networks; without a tunnel it can have no encrypted ones."""
        self._tunnel = tunnel
        self._node_id = node_id
        self._run = run
        self._instance = instance
        self._fabric: Fabric | None = None
        self._nft: Nft | None = None
        self._home: int | None = None
        self._lock = asyncio.Lock()
        self._updated = asyncio.Condition()
        self._localhost = LocalhostRelay(instance.table, "sw_mesh_relay")
        self._kept = KeptPorts(instance.mesh_table)
        self._published: dict[str, list[range]] | None = None
        self._leaving: list[ContainerID] = []
        self._deserted: dict[Tracker, frozenset[IPAddress]] = {}
        self._has_deserted = asyncio.Event()
        self._upkeep: list[asyncio.Task[None]] = []

    @property
    @override
    def state(self) -> NetworkState:
        return self._started().state

    @property
    @override
    def repairs(self) -> int:
        return self._started().repairs

    @override
    async def start(self, live: Mapping[ContainerID, Attachment]) -> None:
        """Adopt the networks of live containers that the kernel has, and remove all others.

        Adopted networks go on working unchanged until the first update.

        Args:
            live: what `NodeNetwork.start` gave back.

        Raises:
            RuntimeFailedError: the kernel refused, or nftables is not installed.
        """
        assert self._fabric is None, "started twice"
        fabric = self._open()
        try:
            await self._kernel("adopt overlay networks", lambda: fabric.adopt(live))
        except BaseException:
            await self.close()
            raise
        self._upkeep = [
            asyncio.create_task(self._check_for_ever()),
            asyncio.create_task(self._forget_for_ever()),
        ]
        log.info(
            "overlay_networks_started",
            networks=len(fabric.networks),
            containers=len(fabric.members),
        )

    @override
    async def update(self, update: NetworkUpdate) -> None:
        """Apply a change of the cluster's networks; return when the kernel has it.

        Raises:
            RuntimeFailedError: the kernel refused. The state is kept, so any further update, even
                the same one, applies it again.
        """
        async with self._lock:
            fabric = self._started()
            await self._follow_ports(fabric.state, update)
            work = self._kernel("change overlay networks", lambda: fabric.follow(update))
            try:
                deserted = await work
            finally:
                async with self._updated:
                    self._updated.notify_all()
        for tracker, addresses in deserted.items():
            self._deserted[tracker] = self._deserted.get(tracker, frozenset()) | addresses
            self._has_deserted.set()
        log.debug("overlay_networks_updated", version=update.version)

    async def _follow_ports(self, state: NetworkState, update: NetworkUpdate) -> None:
        """Prepare for the mesh's ports as they are after an update, before its rules exist."""
        ports: dict[tuple[int, str], MeshPort] = {
            (port.published_port, port.protocol): port for port in update.ports
        }
        if not update.is_complete:
            is_same = not update.removed_ports and all(
                key in state.ports and state.ports[key].count == port.count
                for key, port in ports.items()
            )
            if is_same and self._published is not None:
                return
            removed = set(update.removed_ports)
            ports = {key: port for key, port in state.ports.items() if key not in removed} | ports
        spans: dict[str, list[range]] = {}
        for port in ports.values():
            spans.setdefault(port.protocol, []).append(port.numbers)
        self._published = {protocol: merged(found) for protocol, found in spans.items()}
        await self._kept.follow(self._published)
        await self._localhost.serve_ranges(self._published.get("tcp", ()))

    @override
    async def examine(self, examination: NetworkExamination) -> NetworkReports:
        """Test networks together with the other nodes, which do the same at this moment.

        Raises:
            RuntimeFailedError: the kernel refused.
        """
        from overlay.connectivity.packets import receptions  # noqa: PLC0415 -- late
        from overlay.connectivity.probing import probe  # noqa: PLC0415 -- late

        async with self._lock:
            fabric, home = self._started(), self._home
            assert home is not None
            inspections = await self._kernel(
                "inspect overlay networks", lambda: fabric.inspect(examination.network_ids)
            )
            known = {network_id: fabric.state.networks[network_id] for network_id in inspections}
            peers = fabric.state.peers
            own_home = os.dup(home)  # `close` may come before the end of the test
        ways = {key: one.way for key, one in inspections.items() if one.way is not None}
        nodes = {
            node_id: peers[node_id].address
            for node_id in sorted({node_id for way in ways.values() for node_id in way.peers})
        }
        try:
            heard = await self._kernel(
                "test overlay networks",
                lambda: probe(examination, self._node_id, ways, nodes, own_home),
            )
        finally:
            os.close(own_home)
        answered = frozenset(heard.answered)
        reports = [
            one.report(
                known[key],
                receptions(ways[key].peers, heard.probes.get(key, ()), answered)
                if key in ways
                else (),
            )
            for key, one in inspections.items()
            if key not in heard.failed
        ]
        if heard.failed:
            reports += await self._reports_of_failed(heard.failed)
        return NetworkReports(tuple(reports), SystemClock().wall())

    async def _reports_of_failed(self, failed: dict[NetworkID, str]) -> list[NetworkReport]:
        """Report why networks could not be tested, except those that have left this node."""
        async with self._lock:
            fabric = self._started()
            left = await self._kernel("inspect overlay networks", lambda: fabric.inspect(failed))
        return [NetworkReport(network_id=key, problem=failed[key]) for key in left]

    @override
    async def probe_path(self, examination: PathExamination) -> PathReport:
        """Exchange probes on the data path with nodes that do the same at this moment.

        Raises:
            RuntimeFailedError: the kernel refused.
        """
        from overlay.vxlan.exchange import exchange_probes  # noqa: PLC0415 -- only with other nodes

        try:
            return await exchange_probes(examination, self._node_id, self.state)
        except OSError as error:
            raise RuntimeFailedError(f"cannot probe other nodes: {reason_of(error)}") from error

    @override
    async def ping_peers(self, peers: Sequence[OverlayPeer], seconds: float) -> set[NodeID]:
        from overlay.connectivity.pinging import ping_peers  # noqa: PLC0415 -- only with other nodes

        return await ping_peers(peers, self._instance.mesh_link, seconds)

    @override
    async def outlook(self, container_id: ContainerID) -> Outlook | None:
        async with self._lock:
            return self._started().outlook(container_id)

    @override
    async def join(self, attachment: Attachment, places: tuple[NetworkPlace, ...]) -> None:
        """Connect a container, which is attached to the NAT bridge, to its networks; idempotent.

        When it fails, nothing of it remains.

        Args:
            attachment: its place on the NAT bridge, whose link is renamed to come last.
            places: in order; `eth0` leads into the first network.

        Raises:
            ConflictError: something else on the node has the VXLAN identifier or the port.
            InvalidError: an address is malformed.
            UnavailableError: the managers have not told this node of one of the networks.
            RuntimeFailedError: the kernel refused.
        """
        container_id = attachment.container_id
        if not places:
            await self.leave(container_id)
            return
        member = ConnectedContainer(
            attachment,
            {
                place.network_id: names.named_place(
                    names.Place(
                        container_id, number, _interfaces(place), place.mac, place.is_way_out
                    ),
                    place.interface,
                )
                for number, place in enumerate(places)
            },
        )
        await self._wait_for_networks(tuple(member.places))
        what = f"connect container {container_id[:12]} to its networks"
        try:
            async with self._lock:
                fabric = self._started()
                await self._kernel(what, lambda: fabric.join(member))
        except BaseException:
            await uncancelled(self.leave(container_id))
            raise
        log.debug("container_joined", container_id=container_id, networks=len(places))

    @override
    async def leave(self, container_id: ContainerID) -> None:
        """Disconnect a container from its networks, before it leaves the NAT bridge; idempotent.

        The caller that gets the lock also does the removals that wait for it, because the kernel
        takes some 20 ms for one removal as for many.

        Raises:
            RuntimeFailedError: the kernel refused; it may be called again.
        """
        self._leaving.append(container_id)
        async with self._lock:
            if container_id not in self._leaving:
                return
            fabric = self._started()
            # Of the others only those that are there: a join may be waiting before their removal.
            batch = [one for one in self._leaving if one == container_id or one in fabric.members]
            what = f"disconnect container {container_id[:12]} from its networks"
            try:
                await self._kernel(what, lambda: fabric.leave(batch))
            except BaseException:
                self._leaving.remove(container_id)  # the other callers try again themselves
                raise
            self._leaving = [one for one in self._leaving if one not in batch]
        log.debug("containers_left", container_ids=batch)

    @override
    async def note_bridged(self, container_id: ContainerID, address: str) -> None:
        """Record a container's address on the NAT bridge; "" before that is freed.

        Raises:
            RuntimeFailedError: the kernel refused; it may be called again.
        """
        fabric = self._fabric
        if fabric is None:
            return
        if address:
            fabric.proxy.bridged[container_id] = address
        else:
            fabric.proxy.bridged.pop(container_id, None)
        if fabric.proxy.is_target(container_id):
            async with self._lock:
                await self._kernel(
                    "change the proxy's targets", self._started().proxy.follow_containers
                )

    @override
    async def close(self) -> None:
        """Close sockets. The kernel stays as it is, so containers keep their networks."""
        for task in self._upkeep:
            task.cancel()
        await asyncio.gather(*self._upkeep, return_exceptions=True)
        self._upkeep = []
        self._published = None
        await self._kept.close()
        await self._localhost.close()
        async with self._lock:
            if self._nft is not None:
                self._nft.close()
            if self._home is not None:
                os.close(self._home)
            self._nft = self._home = self._fabric = None

    @override
    async def destroy(self) -> None:
        """Remove all overlay networks from the kernel, before the NAT bridge is removed.

        Raises:
            RuntimeFailedError: the kernel refused.
        """
        async with self._lock:
            fabric = self._fabric or self._open()
            await self._kernel("remove overlay networks", fabric.destroy)
            await self._kept.destroy()
            await self._localhost.destroy()
        await self.close()
        log.info("overlay_networks_destroyed")

    def _open(self) -> Fabric:
        self._nft = open_nft()
        self._home = netns.open_own_namespace()
        self._fabric = Fabric(
            self._instance, self._node_id, self._run, self._nft, self._home, tunnel=self._tunnel
        )
        return self._fabric

    def _started(self) -> Fabric:
        if self._fabric is None:
            raise UnavailableError("the node's overlay networks are not started")
        return self._fabric

    async def _wait_for_networks(self, network_ids: tuple[NetworkID, ...]) -> None:
        def missing() -> list[NetworkID]:
            return [one for one in network_ids if one not in self._started().state.networks]

        try:
            async with asyncio.timeout(NETWORK_SECONDS_MAX), self._updated:
                await self._updated.wait_for(lambda: not missing())
        except TimeoutError as error:
            if not missing():
                return  # The update has arrived, but is still being applied.
            raise UnavailableError(
                f"this node has not received network {missing()[0]} from the managers within "
                f"{NETWORK_SECONDS_MAX:.0f} s; it may have been removed"
            ) from error

    # --- what goes on by itself ---

    async def _check_for_ever(self) -> None:
        """Repair what other programs have changed; after a failure the next round tries again."""

        def check() -> float:
            # The processor time of this thread: a busy machine makes the check last, not cost more.
            begun = time.thread_time()
            self._started().check()
            return time.thread_time() - begun

        pause = CHECK_SECONDS
        while True:
            await asyncio.sleep(pause)
            try:
                async with self._lock:
                    cost = await self._kernel("repair overlay networks", check)
                    await self._localhost.check()
            except SwarmError as error:
                log.warning("overlay_networks_not_repaired", reason=reason_of(error))
            else:
                pause = max(CHECK_SECONDS, cost / CHECK_SHARE_MAX)

    async def _forget_for_ever(self) -> None:
        """Forget connections to endpoints that are gone, so that their clients notice.

        A client's next packet is then a new connection to the rules: another backend answers it
        with a reset, or takes a connection that a dead node never answered. Listing connections
        takes the kernel up to some 10 ms for each container, so nobody waits for it, and what came
        meanwhile is done in one go.
        """
        while True:
            await self._has_deserted.wait()
            self._has_deserted.clear()
            deserted, self._deserted = self._deserted, {}

            def forget(deserted: dict[Tracker, frozenset[IPAddress]] = deserted) -> None:
                for tracker, addresses in deserted.items():
                    with contextlib.suppress(FileNotFoundError):  # the container is gone as well
                        where = tracker.namespace
                        netns.enter_namespace(Path(where) if isinstance(where, str) else where)
                        forget_connections(addresses, are_gone=tracker.are_gone)

            try:
                await self._kernel("flush conntrack entries", forget)
            except SwarmError as error:
                log.warning("connections_not_forgotten", reason=reason_of(error))

    @staticmethod
    async def _kernel[T](what: str, function: Callable[[], T]) -> T:
        """Run blocking work in a thread; return only after the thread has ended."""
        try:
            return await uncancelled(in_new_thread(function))
        except OSError as error:
            raise RuntimeFailedError(
                f"cannot {what}: {error}; swarmd needs root (CAP_NET_ADMIN, CAP_SYS_ADMIN) and a "
                "kernel with veth, bridge, vxlan and nf_tables"
            ) from error


def _interfaces(place: NetworkPlace) -> tuple[Interface, ...]:
    if not place.addresses:
        raise InvalidError(f"the container has no address on network {place.network_id}")
    try:
        found = [ipaddress.ip_interface(address) for address in place.addresses]
    except ValueError as error:
        raise InvalidError(f"network {place.network_id}: {error}") from error
    return tuple(sorted(found, key=lambda interface: interface.version))
