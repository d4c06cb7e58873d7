"""Masquerades the clients of published ports to which a container cannot reply. Pure.

A client outside may have an address in the subnet of one of the container's overlay networks. A
task's TCP replies still leave by the NAT bridge, because a routing rule in its namespace goes by
their source address (`overlay.segment`). That does not help if the client has the container's very
address, or for UDP, where most programs let the route choose the source. These clients appear as
the bridge's gateway. So do all such clients over IPv6, and those of a container without that rule.

The sets and rules are part of the table of `overlay.underlay_rules`.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping

import msgspec

from overlay.instance import Instance
from overlay.names import ipv6_of
from overlay.rtnetlink import Interface
from proto.networks import Subnet

Element = tuple[str, str]
"""The name of a set, and an element of it: a container's address on the bridge, and clients."""

_ALWAYS, _ALWAYS6, _BUT_TCP = "hidden4", "hidden6", "hidden4_but_tcp"
_TYPES = {_ALWAYS: "ipv4_addr", _ALWAYS6: "ipv6_addr", _BUT_TCP: "ipv4_addr"}

RULES = (
    f"ct status dnat ip daddr . ip saddr @{_ALWAYS} masquerade",
    f"ct status dnat meta l4proto != tcp ip daddr . ip saddr @{_BUT_TCP} masquerade",
    f"ct status dnat ip6 daddr . ip6 saddr @{_ALWAYS6} masquerade",
)


class Shadow(msgspec.Struct, frozen=True):
    """The subnets of one network, which hide clients from one container.

    Attributes:
        backend: the container's IPv4 address on the NAT bridge.
        interfaces: its addresses on the network.
        has_source_route: whether what it sends from `backend` always leaves by the bridge.
    """

    backend: str
    interfaces: tuple[Interface, ...]
    subnets: tuple[Subnet, ...]
    has_source_route: bool

    def elements(self) -> tuple[Element, ...]:
        """Return the elements that masquerade these clients."""
        found = []
        for subnet in self.subnets:
            if ":" in subnet.cidr:
                backend = ipv6_of(ipaddress.IPv4Interface(self.backend)).ip
                found.append((_ALWAYS6, f"{backend} . {ipaddress.IPv6Network(subnet.cidr)}"))
            else:
                name = _BUT_TCP if self.has_source_route else _ALWAYS
                found.append((name, f"{self.backend} . {ipaddress.IPv4Network(subnet.cidr)}"))
        own = self.interfaces[0]
        if self.has_source_route and isinstance(own, ipaddress.IPv4Interface):
            found.append((_ALWAYS, f"{self.backend} . {own.ip}"))
        return tuple(found)


def sets(instance: Instance) -> list[str]:
    """Write the commands that create the sets."""
    return [
        f"add set inet {instance.overlay_table} {name} {{ type {kind} . {kind}; flags interval; }}"
        for name, kind in _TYPES.items()
    ]


def changes(
    instance: Instance,
    current: Mapping[Shadow, tuple[Element, ...]] | None,
    wanted: Mapping[Shadow, tuple[Element, ...]],
) -> str:
    """Write the transaction from the elements in force, None if unknown, to those wanted."""
    table = f"inet {instance.overlay_table}"
    lines = [f"flush set {table} {name}" for name in _TYPES] if current is None else []
    known = current or {}
    before = {element for shadow in known if shadow not in wanted for element in known[shadow]}
    after = {element for shadow in wanted if shadow not in known for element in wanted[shadow]}
    for verb, elements in (("delete", before - after), ("add", after - before)):
        for name in sorted({owner for owner, _ in elements}):
            texts = sorted(text for owner, text in elements if owner == name)
            lines.append(f"{verb} element {table} {name} {{ {', '.join(texts)} }}")
    return "".join(f"{line}\n" for line in lines)
