"""The interface between the worker and the node's network: attachments and published ports.

`overlay` does not know what a task is. Its caller says which container to attach, and passes all
published ports with their backends as one desired state.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping, Sequence
from typing import Literal, Protocol

import msgspec

from overlay.state import NetworkState
from proto.ids import ContainerID, NetworkID, NodeID
from proto.networking.examination import (
    NetworkExamination,
    NetworkReports,
    PathExamination,
    PathReport,
)
from proto.networking.networks import NetworkPlace, NetworkUpdate, OverlayNetwork, OverlayPeer


class Attachment(msgspec.Struct, frozen=True, kw_only=True):
    """A container's connection to the node's NAT bridge.

    Attributes:
        netns_path: the bind-mounted network namespace.
        address: IPv4 address without prefix length; `prefix_length` beside it.
        gateway: the bridge's address.
        mac: that of its link, derived from the address unless its user has chosen one.
        is_wanted: whether the container is on the bridge for its own sake, and not only for the way
            out of its networks. Then it keeps that, even if all of them are internal.
        is_managed: whether the caller names the container's links and sets its routes, as for
            standalone containers. Such a container may have no link to a NAT bridge: then
            `address`, `gateway` and `mac` are "".
    """

    container_id: ContainerID
    netns_path: str
    address: str
    prefix_length: int
    gateway: str
    mac: str
    is_wanted: bool = False
    is_managed: bool = False


class PublishedPort(msgspec.Struct, frozen=True, kw_only=True, order=True, gc=False):
    """A port of this node and the container addresses behind it, in slot order; sorted by port.

    With no backend the node refuses the connection at once instead of letting it hang. With
    `address`, only that address of the node leads there; others may lead `elsewhere`. With 0.0.0.0
    all IPv4 addresses do, and with :: all IPv6 addresses. IPv6 leads to `backends6`, or without
    them to the addresses that are derived from `backends`.
    """

    published_port: int
    protocol: Literal["tcp", "udp", "sctp"]
    target_port: int
    backends: tuple[str, ...] = ()
    address: str = ""
    elsewhere: tuple[PublishedPort, ...] = ()
    backends6: tuple[str, ...] = ()

    @property
    def places(self) -> tuple[PublishedPort, ...]:
        """This port, and the same one at other addresses of the node."""
        return (self, *self.elsewhere)


class Outlook(msgspec.Struct, frozen=True, kw_only=True):
    """What a container is to see of the cluster's networks that it is on.

    Attributes:
        netns_path: its network namespace.
        networks: in the order of its links.
        services: the service addresses on each, with the containers that each leads to.
    """

    netns_path: str
    networks: tuple[OverlayNetwork, ...]
    services: Mapping[NetworkID, Mapping[str, tuple[str, ...]]]


PortKey = tuple[str, int]
"""Protocol and number of a published port."""


class NodeNetwork(Protocol):
    """Owns the bridge `gwbr`, the containers' veth pairs and namespaces, and our nft tables."""

    @property
    def gateway(self) -> ipaddress.IPv4Interface | None:
        """The bridge's address and network; None before the start."""

    @property
    def repairs(self) -> int:
        """How often something was restored here that another program had changed."""

    def confine(self, container_id: ContainerID, collection: str) -> None:
        """Keep a container apart from those of other collections, from `start` or `attach` on.

        This holds until it is detached. Containers of the root collection need no call.
        """

    async def start(
        self, live: frozenset[ContainerID], avoided: Sequence[ipaddress.IPv4Network] = ()
    ) -> dict[ContainerID, Attachment]:
        """Create bridge and rules, adopt attachments of `live` containers, remove all others.

        A new bridge gets none of the avoided networks.
        """

    async def attach(
        self, container_id: ContainerID, namespace: str = "", mac: str = "", interface: str = ""
    ) -> Attachment:
        """Make the namespace with `lo`, `eth0`, an address and a default route; idempotent.

        With `namespace`, the container has one, and gets its link there. With `mac`, the link has
        that MAC address. With `interface`, its link in that namespace has this name.
        """

    async def detach(self, container_id: ContainerID) -> None:
        """Remove the namespace and the veth pair, free the address; idempotent."""

    async def refuse_taken(self, ports: frozenset[PortKey]) -> None:
        """Refuse ports that another daemon in this network namespace has published."""

    async def publish(self, ports: tuple[PublishedPort, ...]) -> None:
        """Publish exactly these ports with these backends; only differences are changed."""

    async def close(self) -> None:
        """Close sockets. Links, namespaces and rules stay: containers keep their network."""

    async def destroy(self) -> None:
        """Remove from the kernel everything that this daemon has created."""


class Overlays(Protocol):
    """Owns this node's part of the cluster's overlay networks.

    `update` passes the state of the cluster's networks, and `join` and `leave` connect this node's
    containers to them. A network exists in the kernel while a container of this node is connected
    to it. Calls may overlap.
    """

    @property
    def state(self) -> NetworkState:
        """The node's copy of the cluster's networks; to be read only."""

    @property
    def repairs(self) -> int:
        """How often something was restored here that another program had changed."""

    async def start(self, live: Mapping[ContainerID, Attachment]) -> None:
        """Adopt the networks of live containers that the kernel has, and remove all others."""

    async def update(self, update: NetworkUpdate) -> None:
        """Apply a change of the cluster's networks; return when the kernel has it."""

    async def examine(self, examination: NetworkExamination) -> NetworkReports:
        """Test networks together with the other nodes, which do the same at this moment."""

    async def probe_path(self, examination: PathExamination) -> PathReport:
        """Exchange probes on the data path with nodes that do the same at this moment."""

    async def ping_peers(self, peers: Sequence[OverlayPeer], seconds: float) -> set[NodeID]:
        """Wait for some seconds, and return the peers that have answered; may raise `OSError`."""

    async def outlook(self, container_id: ContainerID) -> Outlook | None:
        """Return what a container is to see of its networks; None if it is on none."""

    async def join(self, attachment: Attachment, places: tuple[NetworkPlace, ...]) -> None:
        """Connect a container, which is attached to the NAT bridge, to its networks; idempotent."""

    async def leave(self, container_id: ContainerID) -> None:
        """Disconnect a container from its networks, before it leaves the NAT bridge; idempotent."""

    async def note_bridged(self, container_id: ContainerID, address: str) -> None:
        """Record a container's address on the NAT bridge for the proxies; "" before it goes."""

    async def close(self) -> None:
        """Close sockets. The kernel stays as it is, so containers keep their networks."""

    async def destroy(self) -> None:
        """Remove from the kernel everything that `Overlays` has created."""
