"""The nftables rules of port ranges, on a NAT bridge and in the routing mesh.

Both have a table of their own for ranges, for IPv4 and IPv6 together, at the priority of their
single ports. It exists only while there is a range. The notes of its rules say what they are for,
so that the next daemon adopts the ranges, and other daemons know that the ports are taken.

nftables cannot add to a port number. So a range whose containers' ports are shifted, such as
20000-29999:10000-19999, has a map with an element for each port. All others need none.

`read`, `held_by` and `ensure` block; the rest is pure.
"""

from __future__ import annotations

import ipaddress
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from overlay.gwbridge.rules import IS_KEPT, MASQUERADE_MARK, TO_THE_NODE
from overlay.instance import Instance
from overlay.kernel import nf_tables
from overlay.kernel.conntrack import NETLINK_NETFILTER
from overlay.kernel.netlink import NetlinkSocket
from overlay.kernel.nft import Nft, closing_soon
from overlay.kernel.rtnetlink import IPAddress
from overlay.kernel.tables import Chain, Rule, Table, chain
from overlay.names import ipv6_of
from overlay.ports import mesh_rules
from overlay.ports.mesh_rules import PortRoute
from overlay.ports.ranges import PortRange, merged, runs_of, written
from proto.networking.networks import RANGE_PORTS_MIN
from proto.objects import ALL_ADDRESSES, ALL_ADDRESSES6

MeshRanges = Mapping[tuple[str, range], PortRoute]
"""The routes of the mesh's ranges, by protocol and numbers."""

_TO_THE_NODE = (TO_THE_NODE, "ip6 daddr != ::1 fib daddr type local")
_NOTE_FIELDS = 7


def bridge_table(instance: Instance) -> Table:
    """Return the table of a NAT bridge's ranges."""
    return Table("inet", f"{instance.table}_ranges")


def mesh_table(instance: Instance) -> Table:
    """Return the table of the mesh's ranges."""
    return Table("inet", f"{instance.mesh_table}_ranges")


def read(table: Table) -> tuple[PortRange, ...]:
    """Read the ranges of a table from the kernel; those of the mesh have no backends."""
    found: dict[PortRange, list[str]] = {}
    for note in table.notes():
        fields = note.split(" ")
        if len(fields) != _NOTE_FIELDS:
            continue  # Somebody else's rule, which the next `ensure` removes.
        names = ("protocol", "first", "last", "target", "step", "address")
        try:
            span = msgspec.convert(dict(zip(names, fields, strict=False)), PortRange, strict=False)
        except msgspec.ValidationError:
            continue
        found.setdefault(span, []).append(fields[-1])
    return tuple(sorted(_with_backends(span, noted) for span, noted in found.items()))


def held_by(instance: Instance) -> tuple[PortRange, ...]:
    """Read the ranges of a daemon's bridge and mesh from the kernel."""
    return read(bridge_table(instance)) + read(mesh_table(instance))


def ensure(
    instance: Instance, nft: Nft, wanted: Sequence[PortRange], former: Sequence[PortRange] = ()
) -> bool:
    """Give a bridge exactly these ranges in place of `former`; tell whether anything changed.

    Raises:
        NftError: the kernel refused.
        OSError: the same.
    """
    table, chains = bridge_table(instance), bridge_chains(wanted)
    if table.has(chains):
        return False
    maps = {name: span for span in wanted if (name := _map_of(span))}
    # A map is complete if a rule uses it: it is filled in one transaction, before the rule exists.
    complete = {_map_of(span) for span in read(table)} - {""}
    for name in sorted(maps.keys() - complete):
        nft.run(
            f"add table {table}\nadd map {table} {name} {{ type inet_service : inet_service; }}\n"
        )
        elements = nf_tables.Elements(name, is_added=True, packed=tuple(_shifts(maps[name])))
        with closing_soon(NetlinkSocket(NETLINK_NETFILTER)) as netfilter:
            netfilter.transact(nf_tables.transaction(table.name, (), (elements,)))
    table.write(nft, chains)
    unused = ({_map_of(span) for span in former} & complete) - maps.keys()
    if unused and chains:
        nft.run("".join(f"delete map {table} {name}\n" for name in sorted(unused)))
    return True


def bridge_chains(ranges: Iterable[PortRange]) -> list[Chain]:
    """Return the chains that lead ranges to their backends, each backend in turn."""
    rules = tuple(rule for span in ranges for rule in _bridge_rules(span))
    if not rules:
        return []
    jumps = [f"{where} jump sw_ranges" for where in _TO_THE_NODE]
    return [
        Chain("sw_ranges", "", (Rule(f"{IS_KEPT} return"), *rules)),
        chain("sw_prerouting", "type nat hook prerouting priority -100", *jumps),
        chain("sw_output", "type nat hook output priority -100", *jumps),
    ]


def split_routes(
    routes: Iterable[tuple[str, range, PortRoute]],
) -> tuple[dict[mesh_rules.Key, PortRoute], MeshRanges]:
    """Sort the mesh's ports, each with protocol and route, into single ones and ranges."""
    groups: dict[tuple[str, PortRoute], list[range]] = {}
    for protocol, numbers, route in routes:
        groups.setdefault((protocol, route), []).append(numbers)
    singles: dict[mesh_rules.Key, PortRoute] = {}
    ranges: dict[tuple[str, range], PortRoute] = {}
    for (protocol, route), spans in groups.items():
        for run in merged(spans):
            if len(run) >= RANGE_PORTS_MIN:
                ranges[protocol, run] = route
            else:
                singles |= {(number, protocol): route for number in run}
    return singles, ranges


def udp_routes(
    singles: Mapping[mesh_rules.Key, PortRoute], ranges: MeshRanges
) -> dict[range, PortRoute]:
    """Return the routes of the mesh's UDP ports, each single one as a range."""
    found = {range(key[0], key[0] + 1): route for key, route in singles.items() if key[1] == "udp"}
    return found | {key[1]: route for key, route in ranges.items() if key[0] == "udp"}


def deserted(
    before: Mapping[range, PortRoute], after: Mapping[range, PortRoute]
) -> list[tuple[IPAddress, range]]:
    """List the nodes that have no task behind some ports any more, each with these ports."""
    changed = {numbers: route for numbers, route in after.items() if before.get(numbers) != route}
    found: list[tuple[IPAddress, range]] = []
    for numbers, route in before.items():
        for node, _ in route.others if after.get(numbers) != route else ():
            served = {
                number
                for others, new in changed.items()
                if node in dict(new.others)
                for number in range(
                    max(numbers.start, others.start), min(numbers.stop, others.stop)
                )
            }
            addresses = [ipaddress.ip_address(text) for text in (node, _derived(node))]
            found += itertools.product(addresses, runs_of(set(numbers) - served))
    return found


def mesh_chains(instance: Instance, ranges: MeshRanges) -> list[Chain]:
    """Return the chains that do for ranges what `mesh_rules` does for single ports."""
    if not ranges:
        return []
    limits, shares, refusals, marks = ([Rule(f"{IS_KEPT} return")] for _ in range(4))
    for protocol, numbers in sorted(ranges, key=lambda key: (key[0], key[1].start)):
        route, ports = ranges[protocol, numbers], f"{protocol} dport {written(numbers)}"
        reject = "reject with tcp reset" if protocol == "tcp" else "reject"
        span = f"{protocol} {numbers[0]} {numbers[-1]} 0 0  "
        refusals.append(Rule(f"{ports} {reject}", span))
        if route.address:
            limits += [
                Rule(f"{ports} ip daddr != {route.address} {reject}"),
                Rule(f"{ports} meta nfproto ipv6 {reject}"),
            ]
        if route.is_masqueraded:
            marks.append(Rule(f"{ports} ct mark set {MASQUERADE_MARK:#x}"))
        remaining = route.own + sum(weight for _, weight in route.others)
        for node, weight in route.others:
            share = f"numgen inc mod {remaining} < {weight} " if weight < remaining else ""
            shares += [
                Rule(f"meta nfproto ipv4 {ports} {share}dnat ip to {node}"),
                Rule(f"meta nfproto ipv6 {ports} {share}dnat ip6 to {_derived(node)}"),
            ]
            remaining -= weight

    def jumps(condition: str, *names: str) -> list[str]:
        return [f"{condition} {where} jump {name}" for name in names for where in _TO_THE_NODE]

    is_new, from_client = "ct state new", f'iifname != "{instance.mesh_link}" ct state new'
    return [
        Chain("sw_limits", "", tuple(limits)),
        Chain("sw_marks", "", tuple(marks)),
        Chain("sw_shares", "", tuple(shares)),
        Chain("sw_refusals", "", tuple(refusals)),
        chain(
            "sw_arriving",
            "type filter hook prerouting priority -150",
            *jumps(from_client, "sw_limits", "sw_marks"),
        ),
        chain("sw_leaving", "type filter hook output priority -150", *jumps(is_new, "sw_limits")),
        chain(
            "sw_prerouting",
            "type nat hook prerouting priority -101",
            *jumps(from_client, "sw_shares"),
        ),
        chain("sw_output", "type nat hook output priority -101", *jumps(is_new, "sw_shares")),
        chain("sw_input", "type filter hook input priority 10", *jumps(is_new, "sw_refusals")),
    ]


def _bridge_rules(span: PortRange) -> Iterator[Rule]:
    note = f"{span.protocol} {span.first} {span.last} {span.target} {span.step} {span.address}"
    ports = f"{span.protocol} dport {written(span.numbers)}"
    port = "" if span.step else f":{span.target}"
    if name := _map_of(span):
        port = f" : {span.protocol} dport map @{name}"
    # The rule of a derived address notes the IPv4 address, from which it follows.
    ipv6 = [(backend, backend) for backend in span.backends6] or [
        (_derived(backend), backend) for backend in span.backends
    ]
    families = (
        ("ip", "ipv4", ALL_ADDRESSES, [(backend, backend) for backend in span.backends]),
        ("ip6", "ipv6", ALL_ADDRESSES6, ipv6),
    )
    for family, version, everywhere, backends in families:
        if span.address and (":" in span.address) != (family == "ip6"):
            continue
        is_everywhere = span.address in {"", everywhere}
        where = f"meta nfproto {version}" if is_everywhere else f"{family} daddr {span.address}"
        for position, (backend, noted) in enumerate(backends):
            remaining = len(backends) - position
            share = f"numgen inc mod {remaining} 0 " if remaining > 1 else ""
            target = f"[{backend}]" if family == "ip6" and port else backend
            yield Rule(f"{where} {ports} {share}dnat {family} to {target}{port}", f"{note} {noted}")


def _with_backends(span: PortRange, noted: Iterable[str]) -> PortRange:
    backends = [backend for backend in dict.fromkeys(noted) if backend]
    return msgspec.structs.replace(
        span,
        backends=tuple(backend for backend in backends if ":" not in backend),
        backends6=tuple(backend for backend in backends if ":" in backend),
    )


def _derived(address: str) -> str:
    return str(ipv6_of(ipaddress.IPv4Interface(address)).ip)


def _map_of(span: PortRange) -> str:
    """Name the map of a shifted range after its contents; "" for other ranges."""
    is_shifted = span.step and span.target != span.first
    return f"sw_shift-{span.first}-{span.last}-{span.target}" if is_shifted else ""


def _shifts(span: PortRange) -> Iterator[bytes]:
    # Packing each element by itself would take ten times as long as filling in a template.
    key, value = b"\xfe\xfd", b"\xfc\xfb"
    template = nf_tables.element(key, nf_tables.address_value(value))
    start, _, rest = template.partition(key)
    middle, _, end = rest.partition(value)
    for offset, number in enumerate(span.numbers):
        yield b"".join((start, number.to_bytes(2), middle, (span.target + offset).to_bytes(2), end))
