"""The names of links and namespaces, and the aliases that name a link's owner.

Pure. `instance` has the names that each daemon has for itself. Links on the node carry an
`ifalias` that says whose it is, so that after a crash the kernel itself tells what is ours. The
alias of a container's host-side link is written last, when the container's side is complete: a
link of our name without it is a half-made one.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Collection
from functools import lru_cache

import msgspec

from overlay.instance import Instance
from overlay.kernel.rtnetlink import Interface, IPAddress
from proto.errors import ConflictError, InvalidError
from proto.ids import ContainerID, NetworkID
from proto.networking import linknames

CONTAINER_LINK = "eth0"

LINK_NAME_LENGTH_MAX = linknames.LINK_NAME_LENGTH_MAX
_PREFIX = "sw"
_ID_CHARACTERS = 12
_ID = re.compile(r"[0-9a-z]{12,64}")
_LINK = re.compile(rf"{_PREFIX}[0-9a-z]{{{_ID_CHARACTERS}}}")
_MAC = r"(?: ((?:[0-9a-f]{2}:){5}[0-9a-f]{2}))?"
_ALIAS = re.compile(rf"(swarm(?:-[0-9a-z]+)? container) ([0-9a-z]{{12,64}}) ([0-9.]+/[0-9]+){_MAC}")

# The links of all containers are looked at every few seconds, and their aliases hardly change.
_ALIASES_KEPT = 1024

assert len(_PREFIX) + _ID_CHARACTERS <= LINK_NAME_LENGTH_MAX


# Inside an overlay network's namespace.
NETWORK_BRIDGE = "br0"
_NETWORK_NAMESPACE = re.compile(r"1-[0-9a-z]{1,10}")
_NETWORK_ALIAS = re.compile(r"swarm network ([0-9a-z]+) ([0-9]+)")
_WAY_OUT = "way-out"
_ENDPOINT_ALIAS = re.compile(
    rf"swarm endpoint ([0-9a-z]{{12,64}}) ([0-9]+) ([0-9a-f.:/]+(?: [0-9a-f.:]+/[0-9]+)*){_MAC}"
    rf"( {_WAY_OUT})?(?: as (\S+))?"
)
_NUMBERED = re.compile(r"eth(0|[1-9][0-9]*)")


class Place(msgspec.Struct, frozen=True):
    """The content of the alias of a complete link into an overlay network.

    Attributes:
        number: of the container's networks, the first being 0: its link there is `eth0`.
        interfaces: the container's addresses on the network, IPv4 first.
        mac: that of its link; "" for the one that follows from the first address.
        is_way_out: see `proto.networking.networks.NetworkPlace`.
        name: that of its link; "" for the one that follows from `number`.
    """

    container_id: ContainerID
    number: int
    interfaces: tuple[Interface, ...]
    mac: str = ""
    is_way_out: bool = False
    name: str = ""

    @property
    def link_address(self) -> str:
        """The MAC address of the container's link."""
        return self.mac or mac_of(self.interfaces[0].ip)


class Owner(msgspec.Struct, frozen=True):
    """The content of the alias of a complete link of a container.

    `mac` is "" if it follows from the address.
    """

    container_id: ContainerID
    interface: ipaddress.IPv4Interface
    mac: str = ""

    @property
    def link_address(self) -> str:
        """The MAC address of the container's link."""
        return self.mac or mac_of(self.interface.ip)


def check_container_id(container_id: ContainerID) -> None:
    """Refuse an ID from which no link and no file could be named.

    Raises:
        InvalidError: the ID is not 12 to 64 lower-case letters and digits.
    """
    if not _ID.fullmatch(container_id):
        raise InvalidError(
            f"container ID {container_id!r} must be 12 to 64 lower-case letters and digits"
        )


def link_name(container_id: ContainerID) -> str:
    """Name the host side of a container's link after the first twelve characters of its ID."""
    check_container_id(container_id)
    return _PREFIX + container_id[:_ID_CHARACTERS]


def is_link_name(name: str) -> bool:
    """Tell whether a link has the form of name that only `link_name` gives."""
    return _LINK.fullmatch(name) is not None


def is_namespace_name(name: str) -> bool:
    """Tell whether a file in the directory of namespaces is named like one of ours."""
    return _ID.fullmatch(name) is not None


def link_alias(instance: Instance, owner: Owner) -> str:
    """Write the owner and its address as the alias of a finished link."""
    text = f"{instance.container_alias} {owner.container_id} {owner.interface}"
    return f"{text} {owner.mac}" if owner.mac else text


@lru_cache(_ALIASES_KEPT)
def parse_link_alias(instance: Instance, alias: str) -> Owner | None:
    """Read `link_alias` back; None when the alias is not that of a finished link of this daemon."""
    match = _ALIAS.fullmatch(alias)
    if match is None or match[1] != instance.container_alias:
        return None
    try:
        interface = ipaddress.IPv4Interface(match[3])
    except ValueError:
        return None
    return Owner(ContainerID(match[2]), interface, match[4] or "")


def network_namespace(network_id: NetworkID) -> str:
    """Name the file of an overlay network's namespace."""
    return f"1-{network_id[:10]}"


def is_network_namespace(name: str) -> bool:
    """Tell whether a file in the directory of namespaces is an overlay network's."""
    return _NETWORK_NAMESPACE.fullmatch(name) is not None


def vxlan_name(vni: int) -> str:
    """Name a network's VXLAN device."""
    return f"vx{vni}"


def network_alias(network_id: NetworkID, vni: int) -> str:
    """Write the alias of a network's bridge, which says that the network is complete."""
    return f"swarm network {network_id} {vni}"


def parse_network_alias(alias: str) -> tuple[NetworkID, int] | None:
    """Read `network_alias` back; None when the alias is not one."""
    match = _NETWORK_ALIAS.fullmatch(alias)
    return None if match is None else (NetworkID(match[1]), int(match[2]))


def inner_name(place: Place) -> str:
    """Name a container's link into a network, inside of the container."""
    return place.name or f"eth{place.number}"


def named_place(place: Place, name: str) -> Place:
    """Give a place's link a name; "" keeps the one that it has."""
    if numbered := _NUMBERED.fullmatch(name):
        return msgspec.structs.replace(place, number=int(numbered[1]))
    # The position does not count then, or the link would be recreated when another one is removed.
    return msgspec.structs.replace(place, number=0, name=name) if name else place


def endpoint_alias(place: Place) -> str:
    """Write whose place on a network it is, as the alias of the finished link."""
    addresses = " ".join(str(interface) for interface in place.interfaces)
    text = f"swarm endpoint {place.container_id} {place.number} {addresses}"
    text = f"{text} {place.mac}" if place.mac else text
    text = f"{text} {_WAY_OUT}" if place.is_way_out else text
    return f"{text} as {place.name}" if place.name else text


def parse_endpoint_alias(alias: str) -> Place | None:
    """Read `endpoint_alias` back; None when the alias is not a finished link's."""
    match = _ENDPOINT_ALIAS.fullmatch(alias)
    if match is None:
        return None
    try:
        interfaces = tuple(ipaddress.ip_interface(text) for text in match[3].split())
    except ValueError:
        return None
    mac, name = match[4] or "", match[6] or ""
    return Place(ContainerID(match[1]), int(match[2]), interfaces, mac, bool(match[5]), name)


def ipv6_of(interface: ipaddress.IPv4Interface) -> ipaddress.IPv6Interface:
    """Derive the IPv6 address that goes with an IPv4 address on the NAT bridge or the mesh.

    Both are used within the cluster only, so the network is a unique local one (RFC 4193).
    """
    address = int(_IPV6_BASE) | int(interface.ip)
    return ipaddress.IPv6Interface((address, _IPV6_BITS_BEFORE + interface.network.prefixlen))


_IPV6_BASE = ipaddress.IPv6Address("fd53:7761:726d::")
_IPV6_BITS_BEFORE = 96


def mac_of(address: IPAddress) -> str:
    """Write `packed_mac` as text."""
    return packed_mac(address.packed).hex(":")


def uncommon_mac(address: IPAddress, mac: str) -> str:
    """Return a MAC address as aliases have it: "" if it follows from the IP address."""
    return "" if mac == mac_of(address) else mac


def refuse_taken_mac(mac: str, taken: Collection[str], network: str) -> None:
    """Refuse a MAC address that a user has chosen, if another container has it on the network.

    Raises:
        ConflictError: naming both.
    """
    if mac in taken:
        raise ConflictError(
            f"MAC address {mac} is in use on network {network}: choose another one, or omit it"
        )


def free_mac(address: IPAddress, taken: Collection[str]) -> str:
    """Derive a link address that nobody on the network has, where users choose some themselves."""
    derived = packed_mac(address.packed)
    found = (bytes([first]) + derived[1:] for first in range(derived[0], 0x100, 4))
    return next(text for one in found if (text := one.hex(":")) not in taken)


def packed_mac(address: bytes) -> bytes:
    """Derive the link address: a reused address keeps its MAC, so no neighbour entry is stale.

    A packed IPv4 address fits into it. Of an IPv6 address the last four bytes do, which differ
    within a network, since addresses are given out in turn.
    """
    return (b"\x02\x42" if len(address) == _IPV4_BYTES else b"\x02\x43") + address[-4:]


_IPV4_BYTES = 4
