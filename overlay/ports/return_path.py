"""Routes replies to clients whose address lies in the range of one of the node's own bridges.

The node's routes lead such an address to the bridge, or to the mesh, although the client is behind
a router. So a connection to a published port is marked if it comes from such a range by another
interface. Its replies use a routing table with the node's other routes to these ranges, usually
just the default route. IPv4 only: the IPv6 addresses of the bridges are in a private random prefix.

Blocking; it works in the network namespace of the calling thread.
"""

from __future__ import annotations

import errno
import ipaddress
import struct
from collections.abc import Collection

from overlay.gwbridge.rules import MASQUERADE_MARK
from overlay.instance import Instance
from overlay.kernel import rtnetlink as rt
from overlay.kernel.netlink import NetlinkError, NetlinkSocket
from overlay.kernel.nft import Nft
from overlay.kernel.tables import Chain, Table, chain

_CHAIN = "sw_return_path"
_RETURN_MARK = 0x52000000
_WHOLE_MARK = 0xFFFFFFFF
_TABLE_OFFSET = 0x100
_IPV4 = 4

# Source: linux/rtnetlink.h.
_ROUTE = struct.Struct("=BBBBBBBBI")
_MAIN, _STATIC, _ON_LINK = 254, 4, 4
_DESTINATION, _INTERFACE, _GATEWAY, _PRIORITY, _METRICS, _MULTIPATH = 1, 4, 5, 6, 8, 9
_TABLE, _VIA = 15, 18
_COPIED = (_DESTINATION, _INTERFACE, _GATEWAY, _PRIORITY, _METRICS, _MULTIPATH, _VIA)


def ensure(instance: Instance, nft: Nft) -> None:
    """Bring rules and routes in line with the node's links and its main routing table.

    Raises:
        NftError: the kernel refused.
        OSError: the same.
    """
    number = _routing_table(instance)
    with NetlinkSocket() as route:
        bodies = route.dump(rt.list_routes())
        main = [(found, body) for body in bodies if (found := rt.parse_route(body)) is not None]
        ours = {index for index in {r.index for r, _ in main} if index and _is_ours(route, index)}
        ranges = list(ipaddress.collapse_addresses(r.network for r, _ in main if r.index in ours))
        wanted = {
            _copy(body, number)
            for found, body in main
            if found.index not in ours and any(map(found.network.overlaps, ranges))
        }
        _set_routes(route, number, bodies, wanted)
        _ignoring(errno.EEXIST, route, [rt.add_mark_rule(*_rule(instance))])
    _table(instance).ensure(nft, chains(instance, ranges))


def remove(instance: Instance) -> None:
    """Remove the routes and their rule; the chain goes with the bridge's table."""
    with NetlinkSocket() as route:
        _ignoring(errno.ENOENT, route, [rt.delete_mark_rule(*_rule(instance))])
        _set_routes(route, _routing_table(instance), route.dump(rt.list_routes()), set())


def chains(instance: Instance, ranges: Collection[ipaddress.IPv4Network]) -> list[Chain]:
    """Return the chain that marks the connections of such clients, and their replies."""
    if not ranges:
        return []
    is_routed_away = (
        f"ct state new ct status dnat ip saddr {{ {', '.join(map(str, ranges))} }} "
        "fib saddr . iif oif missing"
    )
    # The mesh's marks have to survive: that for masquerading, and those of its own way back.
    both = MASQUERADE_MARK | 1
    return [
        chain(
            _CHAIN,
            "type filter hook prerouting priority -90",
            f"ct direction reply ct mark {{ {_RETURN_MARK:#x}, {both:#x} }} "
            f"meta mark set {_packet_mark(instance):#x}",
            f"{is_routed_away} ct mark {MASQUERADE_MARK:#x} ct mark set {both:#x}",
            f"{is_routed_away} ct mark 0 ct mark set {_RETURN_MARK:#x}",
        )
    ]


def _is_ours(route: NetlinkSocket, index: int) -> bool:
    try:
        (body,) = route.request(rt.get_link(index))
    except NetlinkError as error:
        if error.errno != errno.ENODEV:
            raise
        return True  # It has just been deleted, so its routes are not to be copied.
    return rt.parse_link(body).alias.startswith("swarm ")


def _table(instance: Instance) -> Table:
    return Table("ip", instance.table, only=(_CHAIN,))


def _routing_table(instance: Instance) -> int:
    return instance.routes + _TABLE_OFFSET


def _packet_mark(instance: Instance) -> int:
    return _RETURN_MARK | instance.mark >> 24


def _rule(instance: Instance) -> tuple[int, int, int, int]:
    return _packet_mark(instance), _WHOLE_MARK, _routing_table(instance), _IPV4


def _copy(body: bytes, table: int) -> bytes:
    """Return a listed route as the request that puts it into another table."""
    family, length, _, service, _, _, scope, kind, flags = _ROUTE.unpack_from(body)
    found = dict(rt.attributes(body[_ROUTE.size :]))
    head = _ROUTE.pack(family, length, 0, service, 0, _STATIC, scope, kind, flags & _ON_LINK)
    parts = [rt.attribute(name, found[name]) for name in _COPIED if name in found]
    return b"".join((head, *parts, rt.attribute(_TABLE, struct.pack("=I", table))))


def _set_routes(route: NetlinkSocket, table: int, listed: list[bytes], wanted: set[bytes]) -> None:
    packed = struct.pack("=I", table)
    present = {
        _copy(body, table)
        for body in listed
        if _ROUTE.unpack_from(body)[4] != _MAIN
        and dict(rt.attributes(body[_ROUTE.size :])).get(_TABLE) == packed
    }
    flags = rt.NLM_F_CREATE | rt.NLM_F_APPEND
    added = [rt.Message(rt.RTM_NEWROUTE, flags, body) for body in sorted(wanted - present)]
    deleted = [rt.Message(rt.RTM_DELROUTE, 0, body) for body in sorted(present - wanted)]
    _ignoring(errno.ESRCH, route, deleted)
    _ignoring(errno.EEXIST, route, added)


def _ignoring(harmless: int, route: NetlinkSocket, messages: list[rt.Message]) -> None:
    for error in route.attempt(messages):
        if error.errno != harmless:
            raise error
