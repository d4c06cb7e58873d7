"""Route netlink messages as bytes: links, addresses, routes.

Pure: packs requests and parses replies, opens nothing. Only what the node needs is here, on
purpose; `DESIGN.md` has the reasons for not using pyroute2. Numbers are those of linux/netlink.h,
linux/rtnetlink.h, linux/if_link.h and linux/if_addr.h. `neighbours` has the messages of VXLAN.
"""

from __future__ import annotations

import ipaddress
import socket
import struct
import sys
from collections.abc import Iterator

import msgspec

Interface = ipaddress.IPv4Interface | ipaddress.IPv6Interface
IPAddress = ipaddress.IPv4Address | ipaddress.IPv6Address

NLM_F_ACK = 0x4
NLM_F_DUMP = 0x300
NLM_F_EXCL = 0x200
NLM_F_CREATE = 0x400
NLM_F_REPLACE = 0x100
NLM_F_APPEND = 0x800

RTM_NEWLINK, RTM_DELLINK, RTM_GETLINK, RTM_SETLINK = 16, 17, 18, 19
RTM_NEWADDR, RTM_DELADDR, RTM_GETADDR = 20, 21, 22
RTM_NEWROUTE, RTM_DELROUTE, RTM_GETROUTE = 24, 25, 26
RTM_NEWRULE, RTM_DELRULE = 32, 33

NLA_F_NESTED = 0x8000
_NLA_TYPE_MASK = 0x3FFF

_IFF_UP = 1
_IFLA_ADDRESS, _IFLA_IFNAME, _IFLA_MTU, _IFLA_LINK, _IFLA_MASTER = 1, 3, 4, 5, 10
_IFLA_LINKINFO = 18
_IFLA_OPERSTATE, _OPERSTATE_UP = 16, 6
_IFLA_IFALIAS, _IFLA_AF_SPEC, _IFLA_GROUP, _IFLA_NET_NS_FD, _IFLA_EXT_MASK = 20, 26, 27, 28, 29
_INFO_KIND, _INFO_DATA, _INFO_SLAVE_KIND, _INFO_SLAVE_DATA = 1, 2, 4, 5
_VETH_INFO_PEER = 1
_BR_MCAST_SNOOPING = 23
_MACVLAN_MODE, _IPVLAN_MODE, _VLAN_ID = 1, 1, 1
MACVLAN_MODES = {"bridge": 4, "private": 1, "vepa": 2, "passthru": 8}
IPVLAN_MODES = {"l2": 0, "l3": 1, "l3s": 2}
_BRPORT_HAIRPIN, _BRPORT_ISOLATED = 4, 33
_INET6_ADDR_GEN_MODE, _ADDR_GEN_MODE_NONE = 8, 1
_EXT_MASK_SKIP_STATS = 1 << 3
_IFA_ADDRESS, _IFA_LOCAL, _IFA_BROADCAST = 1, 2, 4
_RTA_DST, _RTA_OIF, _RTA_GATEWAY, _RTA_TABLE = 1, 4, 5, 15
_RT_TABLE_UNSPEC, _RT_TABLE_MAIN, _RTPROT_STATIC, _RTN_UNICAST = 0, 254, 4, 1
_RT_SCOPE_LINK = 253
_RTN_LOCAL = 2
# linux/fib_rules.h, whose header is as long as a route's.
_FRA_SRC, _FRA_PROTOCOL, _RTPROT_KERNEL = 2, 21, 2
_FRA_PRIORITY, _FRA_FWMARK, _FRA_TABLE, _FRA_FWMASK, _FR_ACT_TO_TABLE = 6, 10, 15, 16, 1

# Marks a link as ours from the moment it exists: the alias can only be set afterwards. "sw".
LINK_GROUP = 0x73770001
# Where links wait to be deleted together: the kernel waits some 20 ms once for the whole group,
# against 20 ms for each link by itself, and holds the lock meanwhile that every attach needs.
DELETED_GROUP = 0x73770002
# Bridge ports that `isolation_rules` keeps apart, in place of the kernel's port isolation.
FILTERED_GROUP = 0x73770003
# The bridges of user-defined networks, which rules cannot recognize by their names.
BRIDGE_GROUP = 0x73770004
LOOPBACK_INDEX = 1

_ATTRIBUTE = struct.Struct("=HH")
_IFINFO = struct.Struct("=BxHiII")
_IFA_FLAGS, _IFA_F_NODAD, _IFA_F_NOPREFIXROUTE = 8, 0x02, 0x200
_IPV6 = 6
# Temporary, duplicate, deprecated and tentative ones (linux/if_addr.h).
_IFA_F_PASSING = 0x01 | 0x08 | 0x20 | 0x40
_IFADDR = struct.Struct("=BBBBi")
_RTMSG = struct.Struct("=BBBBBBBBI")


class Message(msgspec.Struct, frozen=True):
    """A request without the header's sequence number, which the socket fills in."""

    type: int
    flags: int
    body: bytes


class Link(msgspec.Struct, frozen=True, kw_only=True):
    """A network device as the kernel reports it.

    Attributes:
        is_up: wanted to be up.
        is_running: up, with a carrier that the rest of the kernel has taken notice of.
        data: attributes that only its kind has, of VXLAN devices; packed.
    """

    index: int
    name: str
    kind: str = ""
    alias: str = ""
    master: int = 0
    group: int = 0
    mac: str = ""
    mtu: int = 0
    is_up: bool = False
    is_running: bool = False
    data: bytes = b""


class Address(msgspec.Struct, frozen=True):
    """An IPv4 address of a device."""

    index: int
    interface: ipaddress.IPv4Interface


class Address6(msgspec.Struct, frozen=True):
    """An IPv6 address of a device; `is_lasting`: neither temporary, nor on its way in or out."""

    index: int
    interface: ipaddress.IPv6Interface
    is_lasting: bool


class Route(msgspec.Struct, frozen=True):
    """A route of the main table; `index` is 0 when it names no single device."""

    index: int
    network: ipaddress.IPv4Network


def attribute(kind: int, payload: bytes) -> bytes:
    """Pack one attribute, padded to four bytes."""
    length = _ATTRIBUTE.size + len(payload)
    return _ATTRIBUTE.pack(length, kind) + payload + bytes(-length % 4)


def nested(kind: int, *attributes: bytes) -> bytes:
    """Pack an attribute that holds others."""
    return attribute(kind | NLA_F_NESTED, b"".join(attributes))


def attributes(data: bytes | memoryview) -> Iterator[tuple[int, bytes]]:
    """Yield (type without flags, payload) for each attribute of a reply."""
    offset = 0
    while offset + _ATTRIBUTE.size <= len(data):
        length, kind = _ATTRIBUTE.unpack_from(data, offset)
        if length < _ATTRIBUTE.size:
            return
        yield kind & _NLA_TYPE_MASK, bytes(data[offset + _ATTRIBUTE.size : offset + length])
        offset += (length + 3) & ~3


def _text(value: str) -> bytes:
    return value.encode() + b"\0"


def _u32(value: int) -> bytes:
    return struct.pack("=I", value)


def _mac(value: str) -> bytes:
    return bytes.fromhex(value.replace(":", ""))


def _ifinfo(index: int = 0, *, up: bool | None = None) -> bytes:
    flags, change = (0, 0) if up is None else (_IFF_UP if up else 0, _IFF_UP)
    return _IFINFO.pack(socket.AF_UNSPEC, 0, index, flags, change)


def create_link(
    kind: str,
    name: str,
    *details: bytes,
    mac: str = "",
    mtu: int = 0,
    namespace: int | None = None,
    parent: int = 0,
) -> Message:
    """Make a link that is down and marked as ours.

    Args:
        kind: of the kernel's link types.
        name: unique in its namespace.
        details: attributes that only this kind has.
        mac: "" for a random one.
        mtu: 0 for the kind's own.
        namespace: a descriptor of the network namespace where it is born; None: the socket's.
        parent: the index of the link below it, in the socket's namespace; 0 for none.
    """
    body = (
        _ifinfo()
        + attribute(_IFLA_IFNAME, _text(name))
        + _optional(mac, mtu, namespace)
        + (attribute(_IFLA_LINK, _u32(parent)) if parent else b"")
        + attribute(_IFLA_GROUP, _u32(LINK_GROUP))
        + nested(
            _IFLA_LINKINFO,
            attribute(_INFO_KIND, _text(kind)),
            nested(_INFO_DATA, *details),
        )
    )
    return Message(RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL, body)


def _optional(mac: str, mtu: int, namespace: int | None) -> bytes:
    return (
        (attribute(_IFLA_ADDRESS, _mac(mac)) if mac else b"")
        + (attribute(_IFLA_MTU, _u32(mtu)) if mtu else b"")
        + (b"" if namespace is None else attribute(_IFLA_NET_NS_FD, _u32(namespace)))
    )


def create_bridge(name: str, mac: str, mtu: int = 0) -> Message:
    """Make a bridge that is down and keeps its address whatever ports come and go."""
    return create_link("bridge", name, attribute(_BR_MCAST_SNOOPING, b"\0"), mac=mac, mtu=mtu)


def create_veth(
    name: str, *, peer: str, peer_mac: str, peer_namespace: int, mtu: int = 0
) -> Message:
    """Make a pair, down, whose far end is born in the namespace of a file descriptor."""
    far_end = (
        _ifinfo() + attribute(_IFLA_IFNAME, _text(peer)) + _optional(peer_mac, mtu, peer_namespace)
    )
    return create_link("veth", name, nested(_VETH_INFO_PEER, far_end), mtu=mtu)


def enslave(name: str, bridge_index: int, *, has_ipv6: bool) -> Message:
    """Make the named link a port of the bridge, without IPv6 addresses of its own.

    Args:
        name: the link.
        bridge_index: the bridge.
        has_ipv6: False when the kernel runs without IPv6: it would refuse to hear of it.
    """
    no_address = attribute(_INET6_ADDR_GEN_MODE, bytes([_ADDR_GEN_MODE_NONE]))
    body = (
        _ifinfo()
        + attribute(_IFLA_IFNAME, _text(name))
        + attribute(_IFLA_MASTER, _u32(bridge_index))
        + (nested(_IFLA_AF_SPEC, nested(socket.AF_INET6, no_address)) if has_ipv6 else b"")
    )
    return Message(RTM_NEWLINK, 0, body)


def finish_port(
    name: str,
    alias: str,
    *,
    is_isolated: bool = True,
    is_filtered: bool = False,
    is_hairpin: bool = False,
) -> Message:
    """Isolate the named bridge port from other such ports or not, write its alias, bring it up.

    With `is_filtered`, `isolation_rules` isolates it instead of the kernel's flag. With that or
    `is_hairpin`, a frame may leave by the port by which it came.
    """
    flags = (
        attribute(_BRPORT_ISOLATED, bytes([is_isolated and not is_filtered])),
        # A container may be the backend of the published port that it connects to.
        attribute(_BRPORT_HAIRPIN, bytes([is_filtered or is_hairpin])),
    )
    body = (
        _ifinfo(up=True)
        + attribute(_IFLA_IFNAME, _text(name))
        + attribute(_IFLA_GROUP, _u32(FILTERED_GROUP if is_filtered else LINK_GROUP))
        + nested(
            _IFLA_LINKINFO,
            attribute(_INFO_SLAVE_KIND, _text("bridge")),
            nested(_INFO_SLAVE_DATA, *flags),
        )
        + attribute(_IFLA_IFALIAS, alias.encode())
    )
    return Message(RTM_NEWLINK, 0, body)


def set_alias(name: str, alias: str) -> Message:
    """Write the alias of the named link."""
    body = (
        _ifinfo() + attribute(_IFLA_IFNAME, _text(name)) + attribute(_IFLA_IFALIAS, alias.encode())
    )
    return Message(RTM_NEWLINK, 0, body)


def set_group(name: str, group: int) -> Message:
    """Put the named link into a group."""
    return Message(RTM_NEWLINK, 0, _ifinfo() + _named(name) + attribute(_IFLA_GROUP, _u32(group)))


def bring_up(index: int) -> Message:
    """Bring a link up."""
    return Message(RTM_NEWLINK, 0, _ifinfo(index, up=True))


def set_mtu(index: int, mtu: int) -> Message:
    """Change the size of a link's largest packet, in bytes."""
    return Message(RTM_NEWLINK, 0, _ifinfo(index) + attribute(_IFLA_MTU, _u32(mtu)))


def change_kind(kind: str, index: int, *details: bytes) -> Message:
    """Change attributes that only this kind of link has."""
    info = nested(_IFLA_LINKINFO, attribute(_INFO_KIND, _text(kind)), nested(_INFO_DATA, *details))
    return Message(RTM_NEWLINK, 0, _ifinfo(index) + info)


def set_mac(index: int, mac: str) -> Message:
    """Change the MAC address of a link."""
    return Message(RTM_NEWLINK, 0, _ifinfo(index) + attribute(_IFLA_ADDRESS, _mac(mac)))


def create_macvlan(name: str, mode: str, *, parent: int, namespace: int, mac: str) -> Message:
    """Make a macvlan link on top of another link, in the namespace of a file descriptor."""
    number = _u32(MACVLAN_MODES[mode])
    details = attribute(_MACVLAN_MODE, number)
    return create_link("macvlan", name, details, mac=mac, namespace=namespace, parent=parent)


def create_ipvlan(name: str, mode: str, *, parent: int, namespace: int) -> Message:
    """Make an ipvlan link, which always has the MAC address of the link below it."""
    details = attribute(_IPVLAN_MODE, struct.pack("=H", IPVLAN_MODES[mode]))
    return create_link("ipvlan", name, details, namespace=namespace, parent=parent)


def create_vlan(name: str, number: int, *, parent: int) -> Message:
    """Make a link for the packets of another link that have a VLAN's number (802.1Q)."""
    details = attribute(_VLAN_ID, struct.pack("=H", number))
    return create_link("vlan", name, details, parent=parent)


def take_down(index: int) -> Message:
    """Take a link down; its routes go."""
    return Message(RTM_NEWLINK, 0, _ifinfo(index, up=False))


def rename(index: int, name: str) -> Message:
    """Rename a link, which has to be down (kernels from 6.2 do it anyway), and bring it up."""
    body = _ifinfo(index, up=True) + attribute(_IFLA_IFNAME, _text(name))
    return Message(RTM_NEWLINK, 0, body)


def mark_for_deletion(name: str) -> Message:
    """Put the named link into the group that `delete_marked` deletes."""
    return set_group(name, DELETED_GROUP)


def delete_marked() -> Message:
    """Delete all marked links with one request."""
    return Message(RTM_DELLINK, 0, _ifinfo() + attribute(_IFLA_GROUP, _u32(DELETED_GROUP)))


def get_link(which: str | int) -> Message:
    """Ask for one link by its name or index."""
    body = (_ifinfo(which) if isinstance(which, int) else _ifinfo() + _named(which)) + attribute(
        _IFLA_EXT_MASK, _u32(_EXT_MASK_SKIP_STATS)
    )
    return Message(RTM_GETLINK, 0, body)


def _named(name: str) -> bytes:
    return attribute(_IFLA_IFNAME, _text(name))


def list_links() -> Message:
    """Ask for every link."""
    body = _ifinfo() + attribute(_IFLA_EXT_MASK, _u32(_EXT_MASK_SKIP_STATS))
    return Message(RTM_GETLINK, NLM_F_DUMP, body)


def add_address(index: int, interface: Interface, *, has_route: bool = True) -> Message:
    """Give a link an address; with IPv4 also its network's broadcast address.

    An IPv6 address is used at once, without asking whether somebody else has it: whoever gave it
    out knows.

    Args:
        index: the link's.
        interface: the address, with the length of its network's prefix.
        has_route: whether the kernel adds a route to the whole network.
    """
    packed = interface.ip.packed
    body = _ifaddr(index, interface) + attribute(_IFA_LOCAL, packed)
    body += attribute(_IFA_ADDRESS, packed)
    if isinstance(interface, ipaddress.IPv4Interface):
        body += attribute(_IFA_BROADCAST, interface.network.broadcast_address.packed)
    if not has_route:
        body += attribute(_IFA_FLAGS, _u32(_flags(interface) | _IFA_F_NOPREFIXROUTE))
    return Message(RTM_NEWADDR, NLM_F_CREATE | NLM_F_EXCL, body)


def delete_address(index: int, interface: Interface) -> Message:
    """Take an address from a link."""
    body = _ifaddr(index, interface) + attribute(_IFA_LOCAL, interface.ip.packed)
    return Message(RTM_DELADDR, 0, body)


def _ifaddr(index: int, interface: Interface) -> bytes:
    prefix_length = interface.network.prefixlen
    return _IFADDR.pack(family_of(interface.ip), prefix_length, _flags(interface), 0, index)


def _flags(interface: Interface) -> int:
    return _IFA_F_NODAD if interface.version == _IPV6 else 0


def family_of(address: IPAddress) -> socket.AddressFamily:
    """Give the address family."""
    return socket.AF_INET6 if address.version == _IPV6 else socket.AF_INET


def list_addresses() -> Message:
    """Ask for every IPv4 address."""
    return Message(RTM_GETADDR, NLM_F_DUMP, _IFADDR.pack(socket.AF_INET, 0, 0, 0, 0))


def list_addresses6() -> Message:
    """Ask for every IPv6 address."""
    return Message(RTM_GETADDR, NLM_F_DUMP, _IFADDR.pack(socket.AF_INET6, 0, 0, 0, 0))


def add_default_route(gateway: IPAddress, index: int, table: int = _RT_TABLE_MAIN) -> Message:
    """Send everything that is not on the link's network to the gateway."""
    family = family_of(gateway)
    body = (
        _RTMSG.pack(family, 0, 0, 0, _RT_TABLE_UNSPEC, _RTPROT_STATIC, 0, _RTN_UNICAST, 0)
        + attribute(_RTA_GATEWAY, gateway.packed)
        + attribute(_RTA_OIF, _u32(index))
        + attribute(_RTA_TABLE, _u32(table))
    )
    return Message(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, body)


def delete_default_route(family: socket.AddressFamily, index: int) -> Message:
    """Delete the default route through a link, if `add_default_route` has added it."""
    head = _RTMSG.pack(family, 0, 0, 0, _RT_TABLE_MAIN, _RTPROT_STATIC, 0, _RTN_UNICAST, 0)
    return Message(RTM_DELROUTE, 0, head + attribute(_RTA_OIF, _u32(index)))


def add_table_route(network: ipaddress.IPv4Network, index: int, table: int) -> Message:
    """Say in another table than the main one that a network is directly on a link."""
    body = _route(network, index) + attribute(_RTA_TABLE, _u32(table))
    return Message(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, body)


def add_neighbour_route(address: IPAddress, index: int) -> Message:
    """Say that one address is directly on a link, whatever the routes to its network are."""
    body = (
        _RTMSG.pack(
            *(family_of(address), address.max_prefixlen, 0, 0, _RT_TABLE_MAIN, _RTPROT_STATIC),
            *(_RT_SCOPE_LINK, _RTN_UNICAST, 0),
        )
        + attribute(_RTA_DST, address.packed)
        + attribute(_RTA_OIF, _u32(index))
    )
    return Message(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, body)


def add_route(network: ipaddress.IPv4Network | ipaddress.IPv6Network, index: int) -> Message:
    """Say that a network is directly on a link, instead of what was said of it."""
    return Message(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, _route(network, index))


def append_route(network: ipaddress.IPv4Network, index: int) -> Message:
    """Say that a network is directly on a link; an earlier route by another link stays in force.

    The kernel responds with `EEXIST` if it has this very route.
    """
    return Message(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_APPEND, _route(network, index))


def delete_route(network: ipaddress.IPv4Network | ipaddress.IPv6Network, index: int) -> Message:
    """Take such a route away."""
    return Message(RTM_DELROUTE, 0, _route(network, index))


def _route(network: ipaddress.IPv4Network | ipaddress.IPv6Network, index: int) -> bytes:
    family = family_of(network.network_address)
    return (
        _RTMSG.pack(
            *(family, network.prefixlen, 0, 0, _RT_TABLE_MAIN, _RTPROT_STATIC),
            *(_RT_SCOPE_LINK, _RTN_UNICAST, 0),
        )
        + attribute(_RTA_DST, network.network_address.packed)
        + attribute(_RTA_OIF, _u32(index))
    )


def add_mark_rule(mark: int, mask: int, table: int, version: int) -> Message:
    """Look packets with a mark up in a routing table of their own, before the main one.

    Args:
        mark: theirs, where `mask` has ones.
        mask: the part of the mark that counts.
        table: number of the routing table.
        version: of IP.
    """
    # systemd-networkd deletes all rules that it does not know, except those of this protocol.
    # Source: systemd, src/network/networkd-routing-policy-rule.c.
    protocol = attribute(_FRA_PROTOCOL, bytes([_RTPROT_KERNEL]))
    body = _mark_rule(mark, mask, table, version) + protocol
    return Message(RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL, body)


def add_source_rule(address: IPAddress, table: int) -> Message:
    """Look packets from an address up in a routing table of their own, before the main one."""
    body = (
        _RTMSG.pack(
            *(family_of(address), 0, address.max_prefixlen, 0, _RT_TABLE_UNSPEC, 0, 0),
            *(_FR_ACT_TO_TABLE, 0),
        )
        + attribute(_FRA_PRIORITY, _u32(table))
        + attribute(_FRA_SRC, address.packed)
        + attribute(_FRA_TABLE, _u32(table))
    )
    return Message(RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL, body)


def delete_source_rule(table: int) -> Message:
    """Delete the oldest IPv4 rule that `add_source_rule` has added for a table."""
    head = _RTMSG.pack(socket.AF_INET, 0, 0, 0, _RT_TABLE_UNSPEC, 0, 0, _FR_ACT_TO_TABLE, 0)
    selector = attribute(_FRA_PRIORITY, _u32(table)) + attribute(_FRA_TABLE, _u32(table))
    return Message(RTM_DELRULE, 0, head + selector)


def delete_mark_rule(mark: int, mask: int, table: int, version: int) -> Message:
    """Delete the oldest such rule, whatever its protocol is."""
    return Message(RTM_DELRULE, 0, _mark_rule(mark, mask, table, version))


def _mark_rule(mark: int, mask: int, table: int, version: int) -> bytes:
    family = socket.AF_INET6 if version == _IPV6 else socket.AF_INET
    return (
        _RTMSG.pack(family, 0, 0, 0, _RT_TABLE_UNSPEC, 0, 0, _FR_ACT_TO_TABLE, 0)
        + attribute(_FRA_PRIORITY, _u32(table))
        + attribute(_FRA_FWMARK, _u32(mark))
        + attribute(_FRA_FWMASK, _u32(mask))
        + attribute(_FRA_TABLE, _u32(table))
    )


def get_route(address: IPAddress) -> Message:
    """Ask where packets to an address go."""
    packed = address.packed
    head = _RTMSG.pack(family_of(address), 8 * len(packed), *[0] * 7)
    return Message(RTM_GETROUTE, 0, head + attribute(_RTA_DST, packed))


def is_local(route: bytes) -> bool:
    """Tell from a RTM_NEWROUTE reply whether packets stay in the namespace."""
    return bool(_RTMSG.unpack_from(route)[7] == _RTN_LOCAL)


def list_routes() -> Message:
    """Ask for every IPv4 route."""
    return Message(RTM_GETROUTE, NLM_F_DUMP, _RTMSG.pack(socket.AF_INET, *[0] * 8))


def parse_link(body: bytes) -> Link:
    """Read a RTM_NEWLINK reply."""
    _, _, index, flags, _ = _IFINFO.unpack_from(body)
    found = dict(attributes(body[_IFINFO.size :]))
    info = dict(attributes(found.get(_IFLA_LINKINFO, b"")))
    kind = _string(info.get(_INFO_KIND))
    return Link(
        index=index,
        name=_string(found.get(_IFLA_IFNAME)),
        kind=kind,
        alias=_string(found.get(_IFLA_IFALIAS)),
        master=_integer(found.get(_IFLA_MASTER)),
        group=_integer(found.get(_IFLA_GROUP)),
        mac=found.get(_IFLA_ADDRESS, b"").hex(":"),
        mtu=_integer(found.get(_IFLA_MTU)),
        is_up=bool(flags & _IFF_UP),
        is_running=found.get(_IFLA_OPERSTATE) == bytes([_OPERSTATE_UP]),
        data=info.get(_INFO_DATA, b"") if kind == "vxlan" else b"",
    )


def parse_address(body: bytes) -> Address:
    """Read a RTM_NEWADDR reply."""
    _, prefix_length, _, _, index = _IFADDR.unpack_from(body)
    found = dict(attributes(body[_IFADDR.size :]))
    packed = found.get(_IFA_LOCAL) or found[_IFA_ADDRESS]
    return Address(index, ipaddress.IPv4Interface((packed, prefix_length)))


def parse_address6(body: bytes) -> Address6:
    """Read a RTM_NEWADDR reply of IPv6."""
    _, prefix_length, flags, _, index = _IFADDR.unpack_from(body)
    found = dict(attributes(body[_IFADDR.size :]))
    packed = found.get(_IFA_LOCAL) or found[_IFA_ADDRESS]
    flags |= _integer(found.get(_IFA_FLAGS))
    return Address6(
        index,
        ipaddress.IPv6Interface((packed, prefix_length)),
        not flags & _IFA_F_PASSING,
    )


def parse_route(body: bytes) -> Route | None:
    """Read a RTM_NEWROUTE reply; None for a route outside the main table."""
    _, prefix_length, _, _, table, _, _, _, _ = _RTMSG.unpack_from(body)
    if table != _RT_TABLE_MAIN:
        return None
    found = dict(attributes(body[_RTMSG.size :]))
    packed = found.get(_RTA_DST, bytes(4))
    network = ipaddress.IPv4Network((packed, prefix_length))
    return Route(_integer(found.get(_RTA_OIF)), network)


def _string(payload: bytes | None) -> str:
    return payload.rstrip(b"\0").decode(errors="replace") if payload else ""


def _integer(payload: bytes | None) -> int:
    return int.from_bytes(payload[:4], sys.byteorder) if payload else 0
