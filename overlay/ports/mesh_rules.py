"""The routing mesh, on which every node answers for every published port, as nftables text. Pure.

A node that gets a connection gives it to one of all the tasks behind the port. To its own tasks the
NAT bridge's rules lead (`rules`); for the others the destination becomes another node's mesh
address, where the packet arrives by the link `swmesh` and meets that node's rules, which know its
own tasks only. So there is a share for each node, and no entry for each task.

A task sees the client's own address. Its answers have to go back through the node that the client
asked: a connection that arrives by the mesh is marked with that node's number, and marked answers
are routed to the link, where `table netdev` puts the node's link address on them. Each node's
connections are tracked in a zone of their own, since a client may use one port of its own with two
nodes. A client that is the very node of the task would be taken for an impostor there; it gets the
asked node's address. The set `sw_selves` has all addresses by which a node may ask another one.

A port may answer at one address of the nodes only, such as 127.0.0.1. Then a chain that comes
before all translations refuses connections to the others.

`table ip` and `table ip6` are alike: nodes have an IPv6 address on the mesh that is derived from
their IPv4 address. [::1] is left out, since the kernel lets no packet from there leave the node.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterable, Mapping

import msgspec

from overlay.gwbridge.rules import IS_KEPT, MASQUERADE_MARK, TO_THE_NODE
from overlay.instance import Instance
from overlay.kernel.rtnetlink import IPAddress
from overlay.names import ipv6_of, mac_of
from proto.ids import NodeID
from proto.networking.networks import MeshPort, OverlayPeer

# The first byte of a mark says which daemon's it is; the rest is the node's number.
MARK_MASK = 0xFF000000
_NUMBER_MASK, _ZONE_MASK = 0x00FFFFFF, 0xFFFF
_PORTS, _PUBLISHED, _MASQUERADED = "sw_ports", "sw_published", "sw_masqueraded"
# Ports that answer at one address only, and these addresses.
_LIMITED, _OPEN = "sw_limited", "sw_open"
_LIMITS = "sw_limits"

Key = tuple[int, str]
_FAMILIES = ("ip", "ip6")
_TCP_HEADER_BYTES = {"ip": 40, "ip6": 60}


class PortRoute(msgspec.Struct, frozen=True):
    """The shares of this node and the others in a published port.

    Attributes:
        own: how many of its tasks are here.
        others: mesh addresses of other nodes, and how many tasks each has.
        address: the only IPv4 address at which the port answers; "" means all addresses.
    """

    own: int
    others: tuple[tuple[str, int], ...]
    is_masqueraded: bool = False
    address: str = ""


def routes(
    ports: Mapping[Key, MeshPort], peers: Mapping[NodeID, OverlayPeer], own: NodeID
) -> dict[Key, PortRoute]:
    """Compute the route of every published port from this node."""
    # The ports of a service share one route.
    known: dict[tuple[object, ...], PortRoute] = {}
    found: dict[Key, PortRoute] = {}
    for key, port in ports.items():
        kind = (port.weights, port.source, port.address)
        if kind not in known:
            known[kind] = _route(port, peers, own)
        found[key] = known[kind]
    return found


def _route(port: MeshPort, peers: Mapping[NodeID, OverlayPeer], own: NodeID) -> PortRoute:
    others = [
        (peers[node_id].mesh_address, weight)
        for node_id, weight in port.weights
        if node_id != own and node_id in peers and peers[node_id].mesh_address
    ]
    return PortRoute(
        own=dict(port.weights).get(own, 0),
        others=() if port.source == "local" else tuple(others),
        is_masqueraded=port.source == "masquerade",
        address=port.address,
    )


def table_text(instance: Instance, mtu: int = 0) -> str:
    """Write the transaction that creates the tables, whatever exists of them.

    The link `swmesh` has to exist. Sets and maps keep what they hold. `mtu` is the largest packet
    that fits into the tunnels between the nodes; 0 if that is the link's MTU.
    """
    lines: list[str] = []
    for family, address in zip(_FAMILIES, ("ipv4_addr", "ipv6_addr"), strict=True):
        table = f"{family} {instance.mesh_table}"
        lines += [
            f"add table {table}",
            f"add map {table} {_PORTS} {{ type inet_proto . inet_service : verdict; }}",
            f"add set {table} {_PUBLISHED} {{ type inet_proto . inet_service; }}",
            f"add set {table} {_MASQUERADED} {{ type inet_proto . inet_service; }}",
            f"add set {table} {_LIMITED} {{ type inet_proto . inet_service; }}",
            f"add set {table} {_OPEN} {{ type inet_proto . inet_service . {address}; }}",
            f"add set {table} sw_selves {{ type {address} . {address}; }}",
            f"add map {table} sw_zones {{ typeof ether saddr : ct zone; }}",
            f"add map {table} sw_marks {{ type ether_addr : mark; }}",
        ]
        for chain, (hook, rules) in _chains(instance, family, mtu).items():
            lines += _chain(instance, family, chain, hook, rules)
    is_marked = _is_marked(instance)
    lines += [
        f"add table netdev {instance.mesh_table}",
        f"add map netdev {instance.mesh_table} sw_nodes {{ type mark : ether_addr; }}",
        *_chain(
            instance,
            "netdev",
            "sw_egress",
            f'type filter hook egress device "{instance.mesh_link}" priority 0',
            (
                # Without the mark, or the packet around this one would be routed by it as well.
                f"meta mark {is_marked} ether daddr set meta mark map @sw_nodes meta mark set 0",
            ),
        ),
    ]
    return "\n".join(lines) + "\n"


def peers_text(instance: Instance, peers: Iterable[OverlayPeer]) -> str:
    """Write the transaction that makes exactly these the nodes of the mesh."""
    members = sorted(
        (
            ipaddress.IPv4Address(peer.mesh_address),
            sorted({str(ipaddress.ip_address(one)) for one in (peer.address, *peer.addresses)}),
        )
        for peer in peers
        if peer.mesh_address
    )
    zones: list[str] = []
    marks: list[str] = []
    nodes: list[str] = []
    selves: dict[str, list[str]] = {family: [] for family in _FAMILIES}
    for address, sources in members:
        mac, number = mac_of(address), int(address) & _NUMBER_MASK
        zones.append(f"{mac} : {number & _ZONE_MASK}")
        marks.append(f"{mac} : {instance.mark | number:#x}")
        nodes.append(f"{instance.mark | number:#x} : {mac}")
        for source in sources:
            family = "ip6" if ":" in source else "ip"
            selves[family].append(f"{source} . {_address(family, address)}")
    contents = [("netdev", "map", "sw_nodes", nodes)]
    for family in _FAMILIES:
        contents += [
            (family, "map", "sw_zones", zones),
            (family, "map", "sw_marks", marks),
            (family, "set", "sw_selves", selves[family]),
        ]
    lines = []
    for family, kind, name, elements in contents:
        lines.append(f"flush {kind} {family} {instance.mesh_table} {name}")
        if elements:
            lines.append(
                f"add element {family} {instance.mesh_table} {name} {{ {', '.join(elements)} }}"
            )
    return "\n".join(lines) + "\n"


def port_changes(
    instance: Instance, current: Mapping[Key, PortRoute], wanted: Mapping[Key, PortRoute]
) -> list[str]:
    """Write the transactions from the routes in force to those wanted.

    A chain is restated in one step, and its element in the map comes after it and goes before it.

    Returns:
        Transactions to run in this order; empty when nothing differs.
    """
    begin: list[str] = []
    end: list[str] = []
    for key in sorted(current.keys() | wanted.keys()):
        before, after = current.get(key), wanted.get(key)
        if before == after:
            continue
        had, has = bool(before and before.others), bool(after and after.others)
        if after is not None and has:
            begin += _port_chain(instance, key, after)
        if has and not had:
            end += _element(instance, "add", _PORTS, key, f" : goto {_chain_name(key)}")
        if had and not has:
            end += [*_element(instance, "delete", _PORTS, key), *_removal(instance, key)]
        for name, was, is_ in (
            (_PUBLISHED, before is not None, after is not None),
            (
                _MASQUERADED,
                before is not None and before.is_masqueraded,
                after is not None and after.is_masqueraded,
            ),
        ):
            if was != is_:
                begin += _element(instance, "add" if is_ else "delete", name, key)
        former, present = before.address if before else "", after.address if after else ""
        if former != present:
            begin += _limit(instance, "delete", key, former) + _limit(instance, "add", key, present)
    return ["\n".join(lines) + "\n" for lines in (begin, end) if lines]


def restated(
    instance: Instance, chains: Collection[Key], wanted: Mapping[Key, PortRoute]
) -> list[str]:
    """Write the transactions that set the routes, whatever the tables contain.

    Args:
        instance: whose tables they are.
        chains: the ports that have a chain now.
        wanted: what is to be.
    """
    begin = [
        f"flush {kind} {family} {instance.mesh_table} {name}"
        for family in _FAMILIES
        for kind, name in (
            ("map", _PORTS),
            *(("set", name) for name in (_PUBLISHED, _MASQUERADED, _LIMITED, _OPEN)),
        )
    ]
    for key, route in sorted(wanted.items()):
        begin += _element(instance, "add", _PUBLISHED, key)
        begin += _limit(instance, "add", key, route.address)
        if route.is_masqueraded:
            begin += _element(instance, "add", _MASQUERADED, key)
        if route.others:
            begin += _port_chain(instance, key, route)
            begin += _element(instance, "add", _PORTS, key, f" : goto {_chain_name(key)}")
    end: list[str] = []
    for key in sorted(set(chains) - {key for key, route in wanted.items() if route.others}):
        end += _removal(instance, key)
    return ["\n".join(lines) + "\n" for lines in (begin, end) if lines]


def port_chains(instance: Instance, listing: str) -> frozenset[Key]:
    """Read which ports have a chain from the JSON of `list chains`."""
    found: set[Key] = set()
    for item in msgspec.json.decode(listing)["nftables"]:
        chain = item.get("chain", {})
        protocol, _, number = chain.get("name", "").removeprefix("sw_").partition("-")
        if chain.get("table") == instance.mesh_table and number.isdecimal():
            found.add((int(number), protocol))
    return frozenset(found)


def missing_chains(chains: Collection[Key], wanted: Mapping[Key, PortRoute]) -> list[Key]:
    """Return the ports without a chain that need one: those with tasks on other nodes."""
    return sorted(key for key, route in wanted.items() if route.others and key not in chains)


def deserted(
    current: Mapping[Key, PortRoute], wanted: Mapping[Key, PortRoute]
) -> frozenset[tuple[IPAddress, int]]:
    """List nodes that have no task behind a UDP port any more, each with the port.

    Flows that were given to them would stay there as long as the client sends.
    """
    found: set[tuple[IPAddress, int]] = set()
    for key, route in current.items():
        kept = dict(wanted[key].others) if key in wanted else {}
        if key[1] == "udp":
            for address, _ in route.others:
                if address not in kept:
                    node = ipaddress.IPv4Interface(address)
                    found |= {(node.ip, key[0]), (ipv6_of(node).ip, key[0])}
    return frozenset(found)


def published_by(instance: Instance) -> str:
    """Write the command that lists the ports of a daemon's cluster."""
    return f"list set ip {instance.mesh_table} {_PUBLISHED}"


def delete_text(instance: Instance) -> str:
    """Write the transaction that removes the tables; it succeeds without them too."""
    return "".join(
        f"add table {family} {instance.mesh_table}\ndelete table {family} {instance.mesh_table}\n"
        for family in (*_FAMILIES, "netdev")
    )


def _is_marked(instance: Instance) -> str:
    return f"and {MARK_MASK:#x} == {instance.mark:#x}"


def _chains(instance: Instance, family: str, mtu: int) -> dict[str, tuple[str, tuple[str, ...]]]:
    """Write each chain's hook and rules; one without a hook comes before those that jump to it.

    They come before the NAT bridge's own: what has a destination by then those leave alone.
    """
    link, bridge, is_marked = instance.mesh_link, instance.bridge, _is_marked(instance)
    to_the_node = TO_THE_NODE if family == "ip" else "ip6 daddr != ::1 fib daddr type local"
    port = "meta l4proto . th dport"
    lookup = f"{to_the_node} {port}"
    # The port comes first where that is the end of it for almost all packets.
    is_masqueraded = f'iifname != "{link}" ct state new {port} @{_MASQUERADED} {to_the_node}'
    not_taken = f"ct state new {port} @{_PUBLISHED} {to_the_node}"
    is_elsewhere = f"{port} @{_LIMITED} {lookup} . {family} daddr != @{_OPEN}"
    refuse = (f"{is_elsewhere} meta l4proto tcp reject with tcp reset", f"{is_elsewhere} reject")
    mark_reply = f'iifname "{bridge}" ct direction reply ct mark {is_marked} meta mark set ct mark'
    # IPv6 has no rp_filter, so firewalls such as firewalld look the reverse path up themselves,
    # with the packet's mark. While they do, a packet from the mesh has the mark that leads back
    # there, and a reply does not have it yet.
    is_ipv6 = family == "ip6"
    mark_arrival = f'iifname "{link}" meta mark set {instance.mark:#x}'
    routing = (
        "type filter hook prerouting priority 200",
        (f'iifname "{link}" meta mark set 0', mark_reply),
    )
    kept = f"{IS_KEPT} accept"
    sizes = ("rt mtu", *([str(mtu - _TCP_HEADER_BYTES[family])] if mtu else []))
    return {
        **({"sw_routing": routing} if is_ipv6 else {}),
        # No hook of its own: each one costs every packet, and this concerns first ones only.
        _LIMITS: ("", (kept, *refuse)),
        "sw_raw": (
            "type filter hook prerouting priority -300",
            (
                f'iifname "{link}" ct original zone set ether saddr map @sw_zones',
                *([mark_arrival] if is_ipv6 else []),
            ),
        ),
        "sw_marks": (
            "type filter hook prerouting priority -150",
            (
                kept,
                f'iifname "{link}" ct state new ct mark set ether saddr map @sw_marks',
                f"{is_masqueraded} ct mark set {MASQUERADE_MARK:#x}",
                f'iifname != "{link}" ct state new jump {_LIMITS}',
                *([] if is_ipv6 else [mark_reply]),
            ),
        ),
        "sw_refusals": (
            "type route hook output priority -150",
            (
                f"ct state new jump {_LIMITS}",
                f"ct direction reply ct mark {is_marked} meta mark set ct mark",
            ),
        ),
        "sw_prerouting": (
            "type nat hook prerouting priority -101",
            (kept, f'iifname != "{link}" {lookup} vmap @{_PORTS}'),
        ),
        "sw_output": ("type nat hook output priority -101", (kept, f"{lookup} vmap @{_PORTS}")),
        "sw_input": (
            "type filter hook input priority 10",
            (kept, f"{not_taken} meta l4proto tcp reject with tcp reset", f"{not_taken} reject"),
        ),
        "sw_forward": (
            "type filter hook forward priority -10",
            (
                *(
                    f'{way}ifname "{link}" tcp flags syn tcp option maxseg size set {size}'
                    for way in "oi"
                    for size in sizes
                ),
                # If a late reply to a forgotten flow were tracked, it would block the next flow.
                f'meta l4proto udp iifname "{link}" ct state new ct status & dnat == 0 drop',
            ),
        ),
        "sw_postrouting": (
            "type nat hook postrouting priority 95",
            (
                f'oifname "{link}" fib saddr type local masquerade',
                f'oifname "{link}" {family} saddr . {family} daddr @sw_selves masquerade',
                f"ct mark and {MARK_MASK:#x} == {MASQUERADE_MARK:#x} masquerade",
            ),
        ),
    }


def _chain(
    instance: Instance, family: str, name: str, hook: str, rules: Iterable[str]
) -> list[str]:
    base = f" {{ {hook}; policy accept; }}" if hook else ""
    return [
        f"add chain {family} {instance.mesh_table} {name}{base}",
        f"flush chain {family} {instance.mesh_table} {name}",
        *(f"add rule {family} {instance.mesh_table} {name} {rule}" for rule in rules),
    ]


def _port_chain(instance: Instance, key: Key, route: PortRoute) -> list[str]:
    """Give each other node its share in turn; what is left goes to this node's own tasks."""
    name = _chain_name(key)
    lines: list[str] = []
    for family in _FAMILIES:
        lines += [
            f"add chain {family} {instance.mesh_table} {name}",
            f"flush chain {family} {instance.mesh_table} {name}",
        ]
        remaining = route.own + sum(weight for _, weight in route.others)
        for address, weight in route.others:
            share = f"numgen inc mod {remaining} < {weight} " if weight < remaining else ""
            node = _address(family, ipaddress.IPv4Address(address))
            target = f"[{node}]" if family == "ip6" else node
            lines.append(
                f"add rule {family} {instance.mesh_table} {name} meta l4proto {key[1]} {share}"
                f"dnat to {target}:{key[0]}"
            )
            remaining -= weight
    return lines


def _address(family: str, mesh_address: ipaddress.IPv4Address) -> str:
    if family == "ip":
        return str(mesh_address)
    return str(ipv6_of(ipaddress.IPv4Interface(mesh_address)).ip)


def _removal(instance: Instance, key: Key) -> list[str]:
    return [
        f"{verb} chain {family} {instance.mesh_table} {_chain_name(key)}"
        for family in _FAMILIES
        for verb in ("flush", "delete")
    ]


def _chain_name(key: Key) -> str:
    return f"sw_{key[1]}-{key[0]}"


def _limit(instance: Instance, verb: str, key: Key, address: str) -> list[str]:
    """Write that a port answers at one address only, or does so no more; nothing without one."""
    if not address:
        return []
    number, protocol = key
    return [
        *_element(instance, verb, _LIMITED, key),
        f"{verb} element ip {instance.mesh_table} {_OPEN} {{ {protocol} . {number} . {address} }}",
    ]


def _element(
    instance: Instance, verb: str, collection: str, key: Key, verdict: str = ""
) -> list[str]:
    table = instance.mesh_table
    return [
        f"{verb} element {family} {table} {collection} {{ {key[1]} . {key[0]}{verdict} }}"
        for family in _FAMILIES
    ]
