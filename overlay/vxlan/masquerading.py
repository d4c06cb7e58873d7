"""Masquerades the clients of published ports to which a container cannot reply. Pure.

A client outside may have an address in the subnet of one of the container's overlay networks. A
task's TCP replies still leave by the NAT bridge, because a routing rule in its namespace goes by
their source address (`overlay.vxlan.segment`). That does not help if the client has the container's
very address, or for UDP, where most programs let the route choose the source. These clients appear
as the bridge's gateway. So do all such clients over IPv6, and those of a container without that
rule.

The sets and rules are part of the table of `overlay.vxlan.underlay_rules`.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable

from overlay.instance import Instance
from overlay.kernel import nf_tables
from overlay.kernel.rtnetlink import Interface, Message
from overlay.names import ipv6_of
from proto.networking.networks import Subnet

Element = tuple[str, bytes]
"""The name of a set, and a packed element: a container's address on the bridge, and clients."""

_ALWAYS, _ALWAYS6, _BUT_TCP = "sw_hidden4", "sw_hidden6", "sw_hidden4_but_tcp"
_TYPES = {_ALWAYS: "ipv4_addr", _ALWAYS6: "ipv6_addr", _BUT_TCP: "ipv4_addr"}

RULES = (
    f"ct status dnat ip daddr . ip saddr @{_ALWAYS} masquerade",
    f"ct status dnat meta l4proto != tcp ip daddr . ip saddr @{_BUT_TCP} masquerade",
    f"ct status dnat ip6 daddr . ip6 saddr @{_ALWAYS6} masquerade",
)


def elements(
    backend: str, own: Interface, subnets: Iterable[Subnet], *, has_source_route: bool
) -> list[Element]:
    """Return the elements that masquerade the clients which one network hides from a container.

    Args:
        backend: the container's IPv4 address on the NAT bridge.
        own: its first address on the network.
        subnets: the network's.
        has_source_route: whether what it sends from `backend` always leaves by the bridge.
    """
    address = ipaddress.IPv4Interface(backend)
    found = []
    for clients in (ipaddress.ip_network(subnet.cidr) for subnet in subnets):
        if isinstance(clients, ipaddress.IPv6Network):
            name, key = _ALWAYS6, ipv6_of(address).packed
        else:
            name, key = _BUT_TCP if has_source_route else _ALWAYS, address.packed
        found.append((name, nf_tables.interval(key + clients[0].packed, key + clients[-1].packed)))
    if has_source_route and isinstance(own, ipaddress.IPv4Interface):
        key = address.packed + own.packed
        found.append((_ALWAYS, nf_tables.interval(key, key)))
    return found


def sets(instance: Instance) -> list[str]:
    """Write the commands that create the sets."""
    return [
        f"add set inet {instance.overlay_table} {name} {{ type {kind} . {kind}; flags interval; }}"
        for name, kind in _TYPES.items()
    ]


def changes(
    instance: Instance, current: set[Element] | None, wanted: set[Element]
) -> list[Message]:
    """Write the transaction from the elements in force, None if unknown, to those wanted."""
    known = current or set()
    steps = [
        nf_tables.Elements(name, is_added, packed)
        for is_added, changed in ((False, known - wanted), (True, wanted - known))
        for name in _TYPES
        if (packed := tuple(sorted(data for owner, data in changed if owner == name)))
    ]
    if not steps and current is not None:
        return []
    begin, *rest = nf_tables.transaction(instance.overlay_table, (), steps)
    flushes = nf_tables.flushing(instance.overlay_table, _TYPES if current is None else ())
    return [begin, *flushes, *rest]
