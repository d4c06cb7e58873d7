"""Decides the interfaces of a standalone container: their names, routes and published ports. Pure.

A container has one interface for each network. Overlay networks have no gateway, so a container
that has no other way out also gets a *gateway interface* to a NAT bridge of the node, as with
Docker's `docker_gwbridge`. Interfaces keep their names while the container runs.

Source: "Connecting to multiple networks" in Docker's documentation.
"""

from __future__ import annotations

import ipaddress
import itertools
from collections.abc import Collection, Mapping, Sequence
from typing import Literal

import msgspec

from overlay.bridges.options import Bridge
from overlay.kernel.rtnetlink import Interface
from overlay.macvlan.parents import gateways_of
from overlay.names import ipv6_of
from proto.errors import ConflictError
from proto.ids import NetworkID
from proto.networking.networks import OverlayNetwork
from worker.network.addressing import JoinedNetwork, PlaceRequest

Kind = Literal["default", "bridge", "gateway", "overlay", "parent"]
"""The network `bridge`; a user-defined bridge; the gateway interface; a network in a namespace of
its own; macvlan or ipvlan."""

_PREFERENCE: Mapping[Kind, int] = {"default": 0, "bridge": 0, "gateway": 1, "parent": 2}
_IPV4, _IPV6 = 4, 6


class ContainerInterface(msgspec.Struct, frozen=True, kw_only=True):
    """One interface of a container.

    Attributes:
        request: what its user has said about the network.
        is_of_cluster: whether the network is the swarm's.
        addresses: with prefix length; on a NAT bridge empty until it is connected.
        subnets: all those of an overlay, macvlan or ipvlan network; it has a route to each.
        gateways: its routers, with the prefix length of their subnets.
        derived_gateway: the router for the IPv6 address that is derived from the IPv4 address.
        can_publish: whether the node can send packets to it.
        name: its name in the container; "" until `named`.
        prefix: how that name begins, unless the user has chosen one.
    """

    kind: Kind
    request: PlaceRequest
    network_id: NetworkID = NetworkID("")
    is_of_cluster: bool = False
    is_internal: bool = False
    addresses: tuple[str, ...] = ()
    mac: str = ""
    gateways: tuple[Interface, ...] = ()
    derived_gateway: Interface | None = None
    can_publish: bool = False
    name: str = ""
    prefix: str = "eth"
    subnets: tuple[str, ...] = ()

    def address(self, version: int) -> str:
        """Return its address of one family, without prefix length; "" if it has none."""
        found = (text for text in self.addresses if (":" in text) == (version == _IPV6))
        return next(found, "").partition("/")[0]

    def gateway(self, version: int) -> Interface | None:
        """Return its router of one family."""
        return next((router for router in self.gateways if router.version == version), None)


def on_bridge(bridge: Bridge, place: JoinedNetwork, request: PlaceRequest) -> ContainerInterface:
    """Describe an interface on a user-defined bridge."""
    return ContainerInterface(
        kind="bridge",
        request=request,
        network_id=bridge.network_id,
        is_internal=bridge.is_internal,
        addresses=place.addresses,
        mac=place.link_address,
        gateways=tuple(subnet.gateway for subnet in bridge.subnets if not subnet.is_derived),
        derived_gateway=next((sub.gateway for sub in bridge.subnets if sub.is_derived), None),
        can_publish=any(subnet.is_assigned for subnet in bridge.subnets),
        prefix=bridge.interface_prefix,
    )


def on_network(interface: ContainerInterface, network: OverlayNetwork | None) -> ContainerInterface:
    """Add what is known of an overlay, macvlan or ipvlan network; None if that is nothing yet."""
    if network is None:
        return interface
    subnets = tuple(subnet.cidr for subnet in network.subnets)
    interface = msgspec.structs.replace(interface, subnets=subnets)
    if network.parent is None:
        return msgspec.structs.replace(interface, is_internal=network.is_internal)
    gateways = tuple(map(ipaddress.ip_interface, gateways_of(network)))
    return msgspec.structs.replace(
        interface, kind="parent", is_internal=network.is_internal, gateways=gateways
    )


def on_nat_bridge(interface: ContainerInterface, address: str, router: str) -> ContainerInterface:
    """Add the address, with its prefix length, that a NAT bridge has given an interface."""
    gateway = ipaddress.IPv4Interface(f"{router}/{address.partition('/')[2]}")
    return msgspec.structs.replace(
        interface,
        addresses=(address,),
        gateways=(gateway,),
        derived_gateway=ipv6_of(gateway),
        can_publish=True,
    )


def needs_gateway(interfaces: Sequence[ContainerInterface], *, has_ports: bool) -> bool:
    """Tell whether a container needs the gateway interface, to get out or for published ports."""
    bridged = [link for link in interfaces if link.kind in {"default", "bridge"}]
    if any(not link.is_internal for link in bridged):
        return False
    kinds = {link.kind for link in interfaces}
    return "overlay" in kinds or ("parent" in kinds and has_ports and not bridged)


def gateway_interface(interfaces: Sequence[ContainerInterface]) -> ContainerInterface:
    """Describe the gateway interface; it is a way out if one of the overlay networks is."""
    served = [link for link in interfaces if link.kind == "overlay" and not link.is_internal]
    priority = max((link.request.gateway_priority for link in served), default=0)
    request = PlaceRequest("", gateway_priority=priority)
    return ContainerInterface(kind="gateway", request=request, is_internal=not served)


def is_unconfined(interfaces: Sequence[ContainerInterface], *, is_of_cluster: bool) -> bool:
    """Tell whether the swarm's networks, or the node's, must leave a container its way out.

    Each side confines a container whose networks, as far as it knows them, are all internal.
    """
    if all(link.kind != "gateway" for link in interfaces):
        return True
    others = [
        link
        for link in interfaces
        if link.kind == "overlay" and link.is_of_cluster != is_of_cluster
    ]
    return any(link.is_of_cluster or not link.is_internal for link in others)


def named(
    interfaces: Sequence[ContainerInterface], present: Mapping[str, Collection[str]]
) -> list[ContainerInterface]:
    """Name the interfaces: as they are named already, as their user wants, or by a free number.

    Args:
        interfaces: in the order of the container's networks.
        present: the interfaces that the container has, with their addresses.

    Raises:
        ConflictError: a name that the user has chosen is taken.
    """
    by_address = {address: name for name, found in present.items() for address in found}
    names = [by_address.get(link.address(_IPV4) or link.address(_IPV6), "") for link in interfaces]
    taken = set(present)
    for i, link in enumerate(interfaces):
        if not names[i] and (wanted := link.request.interface):
            if wanted in taken:
                raise ConflictError(
                    f"cannot connect to network {link.request.network}: the container already has "
                    f"an interface named {wanted}"
                )
            names[i] = wanted
            taken.add(wanted)
    for i, link in enumerate(interfaces):
        if not names[i]:
            numbered = (f"{link.prefix}{number}" for number in itertools.count())
            names[i] = next(name for name in numbered if name not in taken)
            taken.add(names[i])
    pairs = zip(interfaces, names, strict=True)
    return [msgspec.structs.replace(link, name=name) for link, name in pairs]


def refuse_overlaps(interfaces: Sequence[ContainerInterface]) -> None:
    """Refuse networks of the node and of the swarm whose subnets a container cannot tell apart.

    Raises:
        ConflictError: naming both.
    """
    ours = [link for link in interfaces if not link.is_of_cluster]
    for own, other in itertools.product(ours, (link for link in interfaces if link.is_of_cluster)):
        for pair in itertools.product(own.addresses, (*other.addresses, *other.subnets)):
            first, second = (ipaddress.ip_interface(text).network for text in pair)
            if first.version == second.version and first.overlaps(second):
                raise ConflictError(
                    f"a container cannot be on both network {own.request.network} and network "
                    f"{other.request.network}: their subnets {first} and {second} overlap"
                )


def _ranked(interfaces: Sequence[ContainerInterface]) -> list[ContainerInterface]:
    """Sort by priority; then bridges come first, then dual-stack networks, then by name."""
    return sorted(
        (link for link in interfaces if link.gateways),
        key=lambda link: (
            link.is_internal and link.kind != "gateway",
            -link.request.gateway_priority,
            _PREFERENCE[link.kind],
            -len(link.gateways),
            link.request.network,
        ),
    )


def default_routes(
    interfaces: Sequence[ContainerInterface],
) -> list[tuple[ContainerInterface, Interface]]:
    """Return the interface and the router of the default route, for each family that has one."""
    ways = [link for link in _ranked(interfaces) if not link.is_internal]
    ipv4 = [(link, router) for link in ways if (router := link.gateway(_IPV4))]
    ipv6 = [(link, router) for link in ways if (router := link.gateway(_IPV6))]
    ipv6 += [(link, link.derived_gateway) for link in ways if link.derived_gateway]
    return ipv4[:1] + ipv6[:1]


def publishing(interfaces: Sequence[ContainerInterface], version: int) -> ContainerInterface | None:
    """Return the interface to which published ports lead with an address of its network."""
    found = [link for link in _ranked(interfaces) if link.can_publish]
    # An internal network counts only if there is no other, whatever families that has.
    usable = [link for link in found if link.is_internal == found[0].is_internal]
    return next((link for link in usable if link.address(version)), None)
