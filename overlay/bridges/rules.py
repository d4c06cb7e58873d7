"""The nftables table of the user-defined bridges, as text. Pure.

Each bridge has three chains, which maps find by its name or subnet, so a packet meets the rules of
its own bridges only. The rules only drop and masquerade. Published ports are translated by the
table of the default bridge (`overlay.gwbridge.rules`), and pass here as `ct status dnat`.

Where `br_netfilter` is active, frames between two ports of one bridge pass these chains too, with
the bridge as their input and output interface. They must be neither dropped nor masqueraded.

The table is replaced as a whole in one transaction, which does not disturb connections.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from overlay.bridges.options import ROUTED, UNPROTECTED, Bridge, BridgeSubnet
from overlay.instance import Instance
from overlay.kernel.rtnetlink import BRIDGE_GROUP
from proto.ids import NetworkID

_FAMILIES = {4: "ip", 6: "ip6"}
_LOOPBACK = "127.0.0.0/8"
# Strict reverse path filtering, except for existing connections: when `network connect` moves a
# container's default route, they leave by the new network with the address of the old one.
_FOREIGN_SOURCE = "ct state & (established | related) == 0 fib saddr . iif oif missing drop"


class ExposedPorts(msgspec.Struct, frozen=True, order=True):
    """The ports inside a container that are published, for bridges with direct access.

    `addresses` have no prefix length; `ports` are pairs of protocol and number.
    """

    network_id: NetworkID
    addresses: tuple[str, ...]
    ports: tuple[tuple[str, int], ...]


def table_text(
    instance: Instance, bridges: Sequence[Bridge], exposed: Iterable[ExposedPorts] = ()
) -> str:
    """Write the transaction that leaves exactly the rules of these bridges; none without any."""
    table = f"inet {instance.bridges_table}"
    lines = [f"add table {table}", f"delete table {table}"]
    if bridges:
        lines.append(f"add table {table}")
        chains = list(_chains(bridges, sorted(exposed)))
        for name, hook, _ in chains:
            kind = f" {{ type {hook}; policy accept; }}" if hook else ""
            lines.append(f"add chain {table} {name}{kind}")
        lines += [f"add rule {table} {name} {rule}" for name, _, rules in chains for rule in rules]
    return "\n".join(lines) + "\n"


def _chains(
    bridges: Sequence[Bridge], exposed: Sequence[ExposedPorts]
) -> Iterator[tuple[str, str, list[str]]]:
    """Yield the name, the hook and the rules of each chain."""

    def by_name(kind: str) -> str:
        jumps = (f'"{bridge.name}" : jump sw_{kind}-{i}' for i, bridge in enumerate(bridges))
        return f"vmap {{ {', '.join(jumps)} }}"

    postrouting = [f"oifgroup {BRIDGE_GROUP} oifname {by_name('hairpin')}"]
    outbound: dict[str, list[str]] = {}
    for i, bridge in enumerate(bridges):
        own = [ports for ports in exposed if ports.network_id == bridge.network_id]
        yield f"sw_to-{i}", "", _inbound(bridge, own)
        yield f"sw_from-{i}", "", _outbound(bridge)
        yield f"sw_hairpin-{i}", "", _hairpin(bridge)
        masqueraded = [subnet for subnet in bridge.subnets if subnet.is_masqueraded]
        yield f"sw_nat-{i}", "", [_masquerade(bridge, subnet) for subnet in masqueraded]
        for subnet in masqueraded:
            jump = f"{subnet.gateway.network} : jump sw_nat-{i}"
            outbound.setdefault(_family(subnet), []).append(jump)
    postrouting += [f"{key} saddr vmap {{ {', '.join(jumps)} }}" for key, jumps in outbound.items()]
    # The bridges route 127.0.0.0/8 (route_localnet), which containers must not use.
    raw = [f"iifgroup {BRIDGE_GROUP} ip {end} {_LOOPBACK} drop" for end in ("saddr", "daddr")]
    yield "sw_raw", "filter hook prerouting priority -300", raw
    # DHCP clients have no address yet.
    to_node = f"iifgroup {BRIDGE_GROUP} ip saddr != 0.0.0.0 fib daddr type local"
    yield "sw_prerouting", "filter hook prerouting priority 0", [f"{to_node} {_FOREIGN_SOURCE}"]
    forward = [f"oifname {by_name('to')}", f"iifname {by_name('from')}"]
    yield "sw_forward", "filter hook forward priority 0", forward
    # Before the other tables, so that `host_ipv4` also holds towards their bridges.
    yield "sw_postrouting", "nat hook postrouting priority 99", postrouting


def _inbound(bridge: Bridge, exposed: Sequence[ExposedPorts]) -> list[str]:
    rules = ["ct state established,related return", "ct status dnat return"]
    rules.append(f'iifname "{bridge.name}" {"return" if bridge.has_icc else "drop"}')
    for subnet in () if bridge.is_internal else bridge.subnets:
        family, version = _family(subnet), subnet.gateway.version
        to_subnet = f"{family} daddr {subnet.gateway.network}"
        if subnet.mode == UNPROTECTED:
            rules.append(f"{to_subnet} return")
        elif subnet.mode == ROUTED:
            rules.append(f"{to_subnet} meta l4proto {{ icmp, ipv6-icmp }} return")
        if subnet.mode != ROUTED and not bridge.trusted:
            continue
        trusted = ", ".join(f'"{name}"' for name in bridge.trusted)
        source = "" if subnet.mode == ROUTED else f"iifname {{ {trusted} }} "
        targets = [
            f"{address} . {protocol} . {number}"
            for container in exposed
            for address in container.addresses
            if (":" in address) == (family == _FAMILIES[6])
            for protocol, number in container.ports
        ]
        if targets and not subnet.is_derived:
            key = f"{_FAMILIES[version]} daddr . meta l4proto . th dport"
            rules.append(f"{source}{key} {{ {', '.join(targets)} }} return")
    return [*rules, "drop"]


def _outbound(bridge: Bridge) -> list[str]:
    within = f'oifname "{bridge.name}" return'
    if bridge.is_internal:
        return [within, "ct status dnat ct direction reply return", "drop"]
    # A packet that belongs to no connection would leave with the container's own address.
    is_translated = [subnet for subnet in bridge.subnets if subnet.is_masqueraded]
    invalid = [f"{_from(subnet)} ct state invalid drop" for subnet in is_translated]
    own = [f"{_from(subnet)} return" for subnet in bridge.subnets]
    return [within, *invalid, *own, _FOREIGN_SOURCE]


def _hairpin(bridge: Bridge) -> list[str]:
    """Masquerade the clients of published ports whose replies would not pass the node."""
    if bridge.is_internal:
        return ["ct status dnat masquerade"]  # Its containers have no default route.
    neighbours = [f"{_from(subnet)} ct status dnat masquerade" for subnet in bridge.subnets]
    return [f"ip saddr {_LOOPBACK} masquerade", *neighbours]


def _masquerade(bridge: Bridge, subnet: BridgeSubnet) -> str:
    action = f"snat {_family(subnet)} to {subnet.source}" if subnet.source else "masquerade"
    return f'{_from(subnet)} oifname != "{bridge.name}" oifname != "lo" {action}'


def _from(subnet: BridgeSubnet) -> str:
    return f"{_family(subnet)} saddr {subnet.gateway.network}"


def _family(subnet: BridgeSubnet) -> str:
    return _FAMILIES[subnet.gateway.version]
