"""Netlink messages of VXLAN: the device, its forwarding entries, and neighbour entries.

Pure. A VXLAN device of ours learns nothing and floods nothing. Where a frame goes is a forwarding
entry (link address to the node's address); who has an IP address is a permanent neighbour entry,
from which the device answers the containers' ARP requests and neighbour solicitations itself.
Numbers are those of linux/if_link.h and linux/neighbour.h.
"""

from __future__ import annotations

import socket
import struct

from overlay.kernel.rtnetlink import (
    NLM_F_CREATE,
    NLM_F_DUMP,
    NLM_F_REPLACE,
    IPAddress,
    Link,
    Message,
    attribute,
    attributes,
    change_kind,
    create_link,
    family_of,
)

# What VXLAN adds to a packet, by the IP version between the nodes.
OVERHEAD_BYTES = {4: 50, 6: 70}
# Source: RFC 8200 sec. 5. The kernel turns IPv6 off on a link with a smaller MTU.
IPV6_MTU_MIN = 1280

_RTM_NEWNEIGH, _RTM_DELNEIGH, _RTM_GETNEIGH = 28, 29, 30
_NDMSG = struct.Struct("=BxxxiHBB")
_NDA_DST, _NDA_LLADDR = 1, 2
_NUD_REACHABLE, _NUD_NOARP, _NUD_PERMANENT = 0x02, 0x40, 0x80
_NTF_SELF, _NTF_MASTER, _NTF_STICKY = 0x02, 0x04, 0x40
_VXLAN_ID, _VXLAN_LOCAL, _VXLAN_LEARNING, _VXLAN_PROXY = 1, 4, 7, 11
_VXLAN_PORT, _VXLAN_LOCAL6 = 15, 17


# What a VXLAN device knows, packed: a link address (6 bytes) leads to a node's address, an IP
# address (4 or 16 bytes) to the link address that has it.
Entries = dict[bytes, bytes]
_MAC_BYTES, _IPV4_BYTES = 6, 4


def create_vxlan(
    name: str,
    *,
    vni: int,
    local: IPAddress,
    port: int,
    mtu: int,
    mac: str = "",
    namespace: int | None = None,
) -> Message:
    """Make a VXLAN device that sends from `local`, or, if that is 0.0.0.0, as the routes say.

    Its UDP socket is in the network namespace of the netlink socket, wherever the device is born.
    """
    return create_link(
        "vxlan",
        name,
        attribute(_VXLAN_ID, struct.pack("=I", vni)),
        _local(local),
        attribute(_VXLAN_LEARNING, b"\0"),
        attribute(_VXLAN_PROXY, b"\1"),
        _port(port),
        mac=mac,
        mtu=mtu,
        namespace=namespace,
    )


def move_vxlan(index: int, local: IPAddress) -> Message:
    """Have a VXLAN device send from another address of the same IP version."""
    return change_kind("vxlan", index, _local(local))


def is_sending_from(link: Link, local: IPAddress) -> bool:
    """Tell whether a VXLAN device sends from an address; see `create_vxlan`."""
    if local.is_unspecified:
        return not {_VXLAN_LOCAL, _VXLAN_LOCAL6} & {kind for kind, _ in attributes(link.data)}
    return _local(local) in link.data


def is_using_port(link: Link, port: int) -> bool:
    """Tell whether a VXLAN device sends to a UDP port, and listens on it."""
    return _port(port) in link.data


def _port(port: int) -> bytes:
    return attribute(_VXLAN_PORT, struct.pack(">H", port))


def _local(address: IPAddress) -> bytes:
    kind = _VXLAN_LOCAL if family_of(address) == socket.AF_INET else _VXLAN_LOCAL6
    return attribute(kind, address.packed)


def set_entry(index: int, key: bytes, value: bytes) -> Message:
    """Add an entry to the VXLAN device of that index, or replace the one with the same key."""
    return Message(_RTM_NEWNEIGH, NLM_F_CREATE | NLM_F_REPLACE, _body(index, key, value))


def set_passing_entry(index: int, mac: bytes, node: bytes) -> Message:
    """Add a forwarding entry that the kernel removes some minutes after its last use."""
    head = _NDMSG.pack(socket.AF_BRIDGE, index, _NUD_REACHABLE, _NTF_SELF, 0)
    body = head + attribute(_NDA_LLADDR, mac) + attribute(_NDA_DST, node)
    return Message(_RTM_NEWNEIGH, NLM_F_CREATE | NLM_F_REPLACE, body)


def pin_to_port(index: int, mac: str) -> Message:
    """Make a bridge send the frames for a MAC address to its port of that index, while that exists.

    A bridge remembers for minutes where an address was last seen, which may be another node.
    """
    head = _NDMSG.pack(socket.AF_BRIDGE, index, _NUD_NOARP, _NTF_MASTER | _NTF_STICKY, 0)
    body = head + attribute(_NDA_LLADDR, bytes.fromhex(mac.replace(":", "")))
    return Message(_RTM_NEWNEIGH, NLM_F_CREATE | NLM_F_REPLACE, body)


def delete_entry(index: int, key: bytes, value: bytes) -> Message:
    """Take an entry away; that of a link address whatever its value is, if `value` is empty."""
    return Message(_RTM_DELNEIGH, 0, _body(index, key, value))


def _body(index: int, key: bytes, value: bytes) -> bytes:
    if len(key) == _MAC_BYTES:
        head = _NDMSG.pack(socket.AF_BRIDGE, index, _NUD_NOARP | _NUD_PERMANENT, _NTF_SELF, 0)
        return head + attribute(_NDA_LLADDR, key) + (attribute(_NDA_DST, value) if value else b"")
    family = socket.AF_INET if len(key) == _IPV4_BYTES else socket.AF_INET6
    head = _NDMSG.pack(family, index, _NUD_PERMANENT, 0, 0)
    return head + attribute(_NDA_DST, key) + attribute(_NDA_LLADDR, value)


def list_entries(index: int) -> tuple[Message, ...]:
    """Ask for all entries of a VXLAN device; the answers may hold other links' as well."""
    # The kernel takes the index of a bridge's port from a header of another form.
    forwarding = struct.pack("=BxHiII", socket.AF_BRIDGE, 0, index, 0, 0)
    return (
        Message(_RTM_GETNEIGH, NLM_F_DUMP, forwarding),
        *(
            Message(_RTM_GETNEIGH, NLM_F_DUMP, _NDMSG.pack(family, 0, 0, 0, 0))
            for family in (socket.AF_INET, socket.AF_INET6)
        ),
    )


def parse_entry(body: bytes, index: int) -> tuple[bytes, bytes] | None:
    """Read a listed entry; None for what is another link's or cannot be one of ours."""
    family, of, state, _, _ = _NDMSG.unpack_from(body)
    if of != index or not state & _NUD_PERMANENT:
        return None
    mac = destination = b""
    for kind, payload in attributes(body[_NDMSG.size :]):
        if kind == _NDA_LLADDR:
            mac = payload
        elif kind == _NDA_DST:
            destination = payload
        if mac and destination:
            return (mac, destination) if family == socket.AF_BRIDGE else (destination, mac)
    return None
