"""Several nodes on a switch, each a network namespace with an event loop of its own.

`NetworkUpdate`s are made here as the managers make them: the test says which containers are on
which networks, and every node is told the same.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import copy
import ctypes
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import msgspec

from overlay.api import Attachment, PublishedPort
from overlay.instance import Instance
from overlay.kernel import netns
from overlay.networks import OverlayNetworks
from overlay.node import BridgeNetwork
from proto.ids import ContainerID, NetworkID, NodeID
from proto.networking.networks import (
    Endpoint,
    MeshPort,
    NetworkPlace,
    NetworkUpdate,
    OverlayNetwork,
    OverlayPeer,
    ServiceAddress,
    Subnet,
    mesh_network,
)
from proto.objects import DATA_PATH_PORT
from tests.netns.overlay.checker import differences
from tests.netns.overlay.conftest import Lab, in_thread
from tests.netns.overlay.shell import sh

_SCENARIO_SECONDS_MAX = 300.0
_CALL_SECONDS_MAX = 120.0


class Host:
    """A node: its namespace, the loop that its daemon's part runs on, and that part.

    `running` has its containers that are on overlay networks, by ID, with these networks.
    """

    def __init__(self, folder: Path, number: int, switch: Path) -> None:
        """Make the namespace and its link to the switch."""
        self.number = number
        self.id = NodeID(f"node{number}")
        self.address = f"192.0.2.{number}"
        self.address6 = f"2001:db8::{number}"
        self.second_address = f"198.51.100.{number}"
        self.mesh_address = f"198.18.0.{number}"
        # What the node reports of its link; 0 for nothing.
        self.mtu = 0
        self.folder = folder / self.id
        self.folder.mkdir()
        self.run = self.folder / "netns"
        self.namespace = self.folder / "host"
        self.running: dict[ContainerID, tuple[Attachment, frozenset[NetworkID]]] = {}
        self.loop = asyncio.new_event_loop()
        is_ready: Future[None] = Future()
        self._thread = threading.Thread(target=self._live, args=(is_ready,))
        self._thread.start()
        is_ready.result(_CALL_SECONDS_MAX)
        sh(
            f"ip link add h{number} type veth peer name up0 netns {self.namespace}; "
            f"ip link set h{number} master sw0 up",
            switch,
        )
        sh(
            "echo 0 >/proc/sys/net/ipv6/conf/up0/accept_dad; "
            f"ip addr add {self.address}/24 dev up0; ip link set up0 up; ip link set lo up; "
            f"ip addr add {self.address6}/64 dev up0 nodad; "
            f"ip addr add {self.second_address}/24 dev up0; "
            "ip route add default via 192.0.2.254",
            self.namespace,
        )
        self.bridge = BridgeNetwork(self.run)
        self.networks = OverlayNetworks(self.id, self.run)

    def _live(self, is_ready: Future[None]) -> None:
        try:
            netns.enter_new_namespace()
            netns.pin(self.namespace)
        except BaseException as error:  # noqa: BLE001 -- raised where it is waited for
            is_ready.set_exception(error)
            return
        self.loop.call_soon(is_ready.set_result, None)
        self.loop.run_forever()
        self.loop.close()

    async def do[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run something on the node's own loop."""
        running = asyncio.run_coroutine_threadsafe(work, self.loop)
        return await asyncio.wait_for(asyncio.wrap_future(running), _CALL_SECONDS_MAX)

    async def start(self) -> None:
        """Start the node's networks, with nothing in them."""
        await self.do(self.bridge.start(frozenset()))
        await self.do(self.networks.start({}))

    async def restart(self, without: Attachment) -> None:
        """Have another daemon take over; one container has ended meanwhile."""
        del self.running[without.container_id]
        live = frozenset(self.bridge._attached) - {without.container_id}
        await self.do(self.bridge.close())
        await self.do(self.networks.close())
        self.bridge = BridgeNetwork(self.run)
        self.networks = OverlayNetworks(self.id, self.run)
        await self.do(self.networks.start(await self.do(self.bridge.start(live))))

    async def leave(self, attachment: Attachment) -> None:
        """Take a container off its networks."""
        await self.do(self.networks.leave(attachment.container_id))
        del self.running[attachment.container_id]

    def sh(self, command: str) -> str:
        """Run a shell command on the node."""
        return sh(command, self.namespace)

    def namespaces(self) -> list[str]:
        """List the overlay networks' namespaces."""
        return sorted(path.name for path in self.run.iterdir() if path.name.startswith("1-"))

    async def close(self) -> None:
        """Remove everything."""
        try:
            await self.do(self.networks.destroy())
            await self.do(self.bridge.destroy())
        finally:
            self.loop.call_soon_threadsafe(self.loop.stop)
            self._thread.join()
            netns.unpin(self.namespace)


async def eventually(is_so: Callable[[], Awaitable[bool]], within: float = 30.0) -> None:
    """Wait until something is so."""
    async with asyncio.timeout(within):
        while not await is_so():  # noqa: ASYNC110 -- the kernel tells nobody
            await asyncio.sleep(0.02)


def overlay(number: int = 1, **options: Any) -> OverlayNetwork:
    """Make a network 10.0.<number>.0/24."""
    fields: dict[str, Any] = {
        "id": NetworkID(f"{number:03d}network{'x' * 15}"),
        "name": f"net{number}",
        "vni": 4096 + number,
        "subnets": (Subnet(cidr=f"10.0.{number}.0/24", gateway=f"10.0.{number}.1"),),
    }
    return OverlayNetwork(**(fields | options))


def _addresses(network: OverlayNetwork, number: int) -> tuple[str, ...]:
    return tuple(
        subnet.cidr.replace("::/", f"::{number:x}/")
        if ":" in subnet.cidr
        else subnet.cidr.replace("0/", f"{number}/")
        for subnet in network.subnets
    )


def offer(cluster: Cluster, *addresses: str, network: int = 1, has_affinity: bool = False) -> None:
    """Put a service "web" with these virtual addresses on a network."""
    network_id = overlay(network).id
    cluster.services[network_id, "web"] = ServiceAddress(
        id="web",
        network_id=network_id,
        names=("web",),
        addresses=addresses,
        has_affinity=has_affinity,
    )


class Cluster(Lab):
    """The nodes, what the managers know, and a client on the switch (192.0.2.254).

    `members` are the nodes that the managers know, `down` those of them that they have given up,
    `port` is the data-path port.
    """

    def __init__(self, folder: Path, hosts: int) -> None:
        """Make switch and nodes; the caller's thread is on the switch."""
        self.folder = folder
        self.switch = folder / "switch"
        netns.pin(self.switch)
        sh(
            "ip link set lo up; ip link add sw0 type bridge; "
            "echo 0 >/proc/sys/net/ipv6/conf/sw0/accept_dad; ip addr add 192.0.2.254/24 dev sw0; "
            "ip addr add 2001:db8::fe/64 dev sw0 nodad; "
            "ip link set sw0 up; "
            "for f in /proc/sys/net/bridge/bridge-nf-call-*; do echo 0 >$f; done"
        )
        self.hosts = [Host(folder, number, self.switch) for number in range(1, hosts + 1)]
        self.members = list(self.hosts)
        self.down: list[Host] = []
        self.version = 0
        self.port = DATA_PATH_PORT
        self.networks: dict[str, OverlayNetwork] = {}
        self.endpoints: dict[tuple[str, str], Endpoint] = {}
        self.services: dict[tuple[str, str], ServiceAddress] = {}
        self.ports: dict[tuple[int, str], MeshPort] = {}

    def add(self, network: OverlayNetwork) -> OverlayNetwork:
        """Have the managers know a network."""
        self.networks[network.id] = network
        return network

    @staticmethod
    def serving(endpoint: Endpoint, *, is_serving: bool) -> Endpoint:
        """Say whether a service's address leads to an endpoint."""
        return msgspec.structs.replace(endpoint, is_serving=is_serving)

    def state(self) -> NetworkUpdate:
        """Write down the whole state, as a node is told it at first."""
        return NetworkUpdate(
            version=self.version,
            is_complete=True,
            networks=tuple(self.networks.values()),
            endpoints=tuple(self.endpoints.values()),
            services=tuple(self.services.values()),
            ports=tuple(self.ports.values()),
            peers=tuple(
                OverlayPeer(
                    node_id=host.id,
                    address=host.address,
                    mesh_address=host.mesh_address,
                    is_down=host in self.down,
                    addresses=(host.address, host.address6, host.second_address),
                    mtu=host.mtu,
                )
                for host in self.members
            ),
            data_path_port=self.port,
        )

    async def tell(self, *changed: Endpoint) -> None:
        """Tell every node of changed endpoints, or of the whole state."""
        self.version += 1
        self.endpoints |= {(one.network_id, one.id): one for one in changed}
        told = self.state()
        if changed:
            told = NetworkUpdate(version=self.version, endpoints=changed, data_path_port=self.port)
        await asyncio.gather(*(host.do(host.networks.update(told)) for host in self.members))

    def know(self, host: Host, number: int, *networks: OverlayNetwork, service: str = "") -> None:
        """Have the managers know a container, whose addresses end in `number`."""
        for network in networks:
            endpoint = Endpoint(
                id=self.container(number),
                network_id=network.id,
                node_id=host.id,
                addresses=tuple(one.split("/")[0] for one in _addresses(network, number)),
                service_id=service,
            )
            self.endpoints[network.id, endpoint.id] = endpoint

    async def run(
        self, host: Host, number: int, *networks: OverlayNetwork, service: str = ""
    ) -> Attachment:
        """Tell everybody of a container, and run it."""
        self.know(host, number, *networks, service=service)
        await self.tell()
        return await self.start(host, number, *networks)

    @staticmethod
    def places(number: int, *networks: OverlayNetwork) -> tuple[NetworkPlace, ...]:
        """Give a container's places on networks."""
        return tuple(
            NetworkPlace(network_id=network.id, addresses=_addresses(network, number))
            for network in networks
        )

    async def start(self, host: Host, number: int, *networks: OverlayNetwork) -> Attachment:
        """Run a container that everybody has been told of."""
        attachment = await host.do(host.bridge.attach(self.container(number)))
        await host.do(host.networks.join(attachment, self.places(number, *networks)))
        host.running[attachment.container_id] = attachment, frozenset(one.id for one in networks)
        return attachment

    async def stop(self, host: Host, attachment: Attachment) -> None:
        """Take a container away, and tell everybody."""
        await host.leave(attachment)
        await host.do(host.bridge.detach(attachment.container_id))
        for key in [key for key in self.endpoints if key[1] == attachment.container_id]:
            del self.endpoints[key]
        await self.tell()

    async def close(self) -> None:
        """Remove everything."""
        for host in self.hosts:
            await host.close()
        netns.unpin(self.switch)


def second_cluster(cluster: Cluster, instance: Instance) -> Cluster:
    """Have another daemon on each node, which all are in a cluster of their own."""
    second = copy.copy(cluster)
    second.port = instance.data_path_port
    second.version = 0
    second.networks, second.endpoints, second.services, second.ports = {}, {}, {}, {}
    second.hosts = []
    for host in cluster.hosts:
        other = copy.copy(host)
        other.run = host.folder / "other"
        other.running = {}
        other.mesh_address = str(mesh_network(second.port)[host.number])
        other.bridge = BridgeNetwork(other.run, instance=instance)
        other.networks = OverlayNetworks(other.id, other.run, instance=instance)
        second.hosts.append(other)
    second.members = list(second.hosts)
    return second


async def publish(
    cluster: Cluster,
    *tasks: tuple[Host, Attachment],
    protocol: Any = "tcp",
    source: Any = "source",
    number: int = 8080,
    address: str = "",
) -> None:
    """Publish a port for containers' port 80: on their nodes, then in the mesh."""
    counts = collections.Counter(host.id for host, _ in tasks)
    for host in cluster.hosts:
        backends = tuple(attachment.address for one, attachment in tasks if one is host)
        port = PublishedPort(
            published_port=number, protocol=protocol, target_port=80, backends=backends
        )
        await host.do(host.bridge.publish((port,) if backends else ()))
    cluster.ports[number, protocol] = MeshPort(
        published_port=number,
        protocol=protocol,
        target_port=80,
        service_id="web",
        weights=tuple(sorted(counts.items())),
        source=source,
        address=address,
    )
    await cluster.tell()


Scenario = Callable[[Any], Awaitable[None]]


@contextlib.asynccontextmanager
async def _cluster(folder: Path, hosts: int) -> AsyncIterator[Cluster]:
    cluster = Cluster(folder, hosts)
    try:
        for host in cluster.hosts:
            await host.start()
        yield cluster
    finally:
        await cluster.close()


async def _assert_as_told(cluster: Cluster) -> None:
    found: list[str] = []

    async def is_as_told() -> bool:
        found[:] = await asyncio.to_thread(differences, cluster)
        return not found

    with contextlib.suppress(TimeoutError):
        await eventually(is_as_told)
    assert not found, "\n".join(found)


def play(scenario: Scenario, folder: Path, hosts: int = 2) -> None:
    """Run a scenario on fresh nodes; afterwards their kernels have to hold what they were told."""

    async def check(cluster: Cluster) -> None:
        async with asyncio.timeout(_SCENARIO_SECONDS_MAX):
            await scenario(cluster)
        await _assert_as_told(cluster)

    visit(check, folder, hosts)


def visit(visitor: Scenario, folder: Path, hosts: int = 2) -> None:
    """Make fresh nodes for as long as the visitor takes."""
    libc = ctypes.CDLL(None, use_errno=True)

    async def inside() -> None:
        async with _cluster(folder, hosts) as cluster:
            await visitor(cluster)

    def run() -> None:
        assert libc.unshare(0x40000000 | 0x00020000) == 0, "this needs root"
        assert libc.mount(b"none", b"/", None, (1 << 18) | (1 << 14), None) == 0
        asyncio.run(inside())

    in_thread(run)
