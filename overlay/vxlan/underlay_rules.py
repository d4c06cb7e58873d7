"""The node's own rules for overlay networks, as nftables text. Pure.

VXLAN believes every frame that reaches its port. So `table inet swarm_overlay` lets it in only from
the tunnels, and between the addresses of nodes that have not switched to theirs (`sw_nodes`).
Frames of encrypted networks come from the tunnels only. WireGuard is accepted between all addresses
of all nodes (`sw_cluster`), and no container sends anything to these ports of a node:
neither to its own node nor, forwarded, to another one, for which masquerading would make it this
node's. Containers may use the port with the rest of the world.

A container on internal networks only is *confined*: it has a link to the NAT bridge, for published
ports, and may answer there, but begin nothing. It has no default route, so whoever reaches it has
the bridge's address for it. These rules know it by its address. So that it cannot send with
another one, `table bridge swarm_overlay` looks at what comes from its link.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterable, Mapping

import msgspec

from overlay.instance import Instance, others_of
from overlay.names import ipv6_of
from overlay.vxlan import masquerading
from proto.networking.networks import tunnel_networks, tunnel_ports

_CONFINED, _NODES, _MEMBERS = "sw_confined", "sw_nodes", "sw_cluster"
# An empty chain whose name ends in the port says which one the table is for.
_PORT = "sw_port-"
_FAMILIES = (("ip", "4", "ipv4_addr"), ("ip6", "6", "ipv6_addr"))
_HOOKS = {
    "sw_encrypted": "",
    "sw_tunnel": "",
    "sw_untracked": "",
    "sw_arriving": "type filter hook prerouting priority -300",
    "sw_leaving": "type filter hook output priority -300",
    "sw_raw": "type filter hook prerouting priority -190",
    "sw_input": "type filter hook input priority -10",
    "sw_forward": "type filter hook forward priority -10",
    "sw_postrouting": "type nat hook postrouting priority 90",
}


def table_text(instance: Instance, port: int) -> str:
    """Write the transaction that creates the table, whatever exists of it.

    The sets keep what they hold.
    """
    lines = [
        f"add table inet {instance.overlay_table}",
        f"add set inet {instance.overlay_table} {_CONFINED} {{ type ipv4_addr; }}",
    ]
    lines.append(f"add set inet {instance.overlay_table} {_CONFINED}6 {{ type ipv6_addr; }}")
    lines += [
        f"add set inet {instance.overlay_table} {name}{suffix} {{ type {kind}; }}"
        for name in (_NODES, _MEMBERS)
        for _, suffix, kind in _FAMILIES
    ]
    lines += masquerading.sets(instance)
    inside = ipaddress.IPv4Interface(tunnel_networks(port)[0].supernet().with_prefixlen)
    ports = f"{{ {', '.join(map(str, (port, *tunnel_ports(port))))} }}"
    tunnels = _tunnels(instance)
    from_containers = f'iifname "{instance.any_bridge}"'
    rules = {
        # `encrypted_text` writes them, and they stay until it is called again.
        "sw_encrypted": [],
        # VXLAN's packets are in chains of their own, since all others pass the hooks as well.
        "sw_tunnel": [
            *(f"{match} drop" for match in instance.from_containers),
            f"iifname {tunnels} accept",
            *(f"{match} accept" for match in _match_between(_NODES)),
            *(f"udp dport != {port} {match} accept" for match in _match_between(_MEMBERS)),
            "drop",
        ],
        # Each connection of a container has a source port of its own around it: the kernel would
        # track that as a connection too, and drop it when its table is full.
        "sw_untracked": [f"{match} notrack" for match in _match_between(_MEMBERS)],
        "sw_arriving": [
            f"udp dport {ports} jump sw_untracked",
            f"iifname {tunnels} notrack",
        ],
        "sw_leaving": [
            f"udp dport {ports} jump sw_untracked",
            f"oifname {tunnels} notrack",
            # While a tunnel's device is missing, the default route would take its packets.
            f"udp dport {port} ip daddr {inside.network} oifname != {tunnels} drop",
            f"udp dport {port} ip6 daddr {ipv6_of(inside).network} oifname != {tunnels} drop",
        ],
        "sw_raw": [
            f"{from_containers} ip saddr @{_CONFINED} ct state new drop",
            f"{from_containers} ip6 saddr @{_CONFINED}6 ct state new drop",
        ],
        "sw_input": [f"udp dport {port} jump sw_encrypted", f"udp dport {ports} jump sw_tunnel"],
        "sw_forward": [
            f"oifname {tunnels} drop",
            *(
                f"{match} udp dport {ports} {family} daddr @{_MEMBERS}{suffix} drop"
                for match in instance.from_containers
                for family, suffix, _ in _FAMILIES
            ),
            # The way out may take smaller packets than the bridge.
            f'iifname "{instance.bridge}" tcp flags syn tcp option maxseg size set rt mtu',
            f'oifname "{instance.bridge}" tcp flags syn tcp option maxseg size set rt mtu',
        ],
        "sw_postrouting": [
            f'oifname "{instance.any_bridge}" ip daddr @{_CONFINED} masquerade',
            f'oifname "{instance.any_bridge}" ip6 daddr @{_CONFINED}6 masquerade',
            *masquerading.RULES,
        ],
    }
    for chain, hook in _HOOKS.items():
        kind = f" {{ {hook}; policy accept; }}" if hook else ""
        lines.append(f"add chain inet {instance.overlay_table} {chain}{kind}")
        if rules[chain]:
            lines.append(f"flush chain inet {instance.overlay_table} {chain}")
        lines += [f"add rule inet {instance.overlay_table} {chain} {text}" for text in rules[chain]]
    lines.append(f"add chain inet {instance.overlay_table} {_PORT}{port}")
    return "\n".join(lines) + "\n"


def _match_between(name: str) -> list[str]:
    """Write the matches of packets whose two addresses are in a set."""
    return [
        f"{family} daddr @{name}{suffix} {family} saddr @{name}{suffix}"
        for family, suffix, _ in _FAMILIES
    ]


def _tunnels(instance: Instance) -> str:
    """Write the set of the links through which encrypted packets come and go."""
    return "{ " + ", ".join(f'"{name}"' for name in instance.tunnel_links) + " }"


def port_of(instance: Instance, listing: str) -> int | None:
    """Read which port a daemon's table is for from the JSON of `list chains`; None without one."""
    found = [port for table, port in _ports(listing) if table == instance.overlay_table]
    return found[0] if found else None


def holder_of(own: Instance, port: int, listing: str) -> Instance | None:
    """Return the other daemon on this node that uses one of a swarm's ports, from the same.

    Args:
        own: this daemon.
        port: the swarm's data-path port; the tunnels of its encrypted networks use the next ones.
        listing: the JSON of `list chains`.
    """
    wanted = {port, *tunnel_ports(port)}
    shared = [table for table, used in _ports(listing) if wanted & {used, *tunnel_ports(used)}]
    holders = others_of(own, shared)
    return holders[0] if holders else None


def ports_in(chains: Iterable[str]) -> frozenset[int]:
    """Read the same as `used_ports` from the names of all chains."""
    texts = (name.removeprefix(_PORT) for name in chains if name.startswith(_PORT))
    used = (int(text) for text in texts if text.isdecimal())
    return frozenset(port for first in used for port in (first, *tunnel_ports(first)))


def _ports(listing: str) -> list[tuple[str, int]]:
    """Read tables with the port that each is for."""
    chains = [item.get("chain", {}) for item in msgspec.json.decode(listing)["nftables"]]
    return [
        (chain["table"], int(chain["name"].removeprefix(_PORT)))
        for chain in chains
        if chain.get("name", "").startswith(_PORT) and chain["name"][len(_PORT) :].isdecimal()
    ]


def nodes_text(instance: Instance, clear: Collection[str], members: Collection[str]) -> str:
    """Write the transaction that sets the addresses for clear packets, and those of all nodes."""
    lines: list[str] = []
    for name, addresses in ((_NODES, clear), (_MEMBERS, members)):
        for suffix, chosen in _split_by_version(addresses).items():
            lines += _restated(instance, f"{name}{suffix}", chosen)
    return "\n".join(lines) + "\n"


def add_members_text(instance: Instance, addresses: Collection[str]) -> str:
    """Write the commands that add addresses to those of all nodes."""
    return "".join(
        f"add element inet {instance.overlay_table} {_MEMBERS}{suffix} {{ {', '.join(chosen)} }}\n"
        for suffix, chosen in _split_by_version(addresses).items()
        if chosen
    )


def _split_by_version(addresses: Iterable[str]) -> dict[str, list[str]]:
    found = sorted(set(map(ipaddress.ip_address, addresses)), key=int)
    return {
        suffix: [str(address) for address in found if str(address.version) == suffix]
        for _, suffix, _ in _FAMILIES
    }


def listed_nodes(instance: Instance, listing: str) -> frozenset[str]:
    """Read the nodes whose clear packets are let in from the JSON of `list sets inet`."""
    sets = [item.get("set", {}) for item in msgspec.json.decode(listing)["nftables"]]
    names = {f"{_NODES}{suffix}" for _, suffix, _ in _FAMILIES}
    return frozenset(
        element
        for one in sets
        if one.get("table") == instance.overlay_table and one["name"] in names
        for element in one.get("elem", ())
    )


def encrypted_text(instance: Instance, vnis: Collection[int]) -> str:
    """Write the transaction that takes frames of exactly these networks from the tunnels only.

    The network's number stands in a packet after 8 bytes of UDP and 4 bytes of flags (RFC 7348).
    """
    chain = f"inet {instance.overlay_table} sw_encrypted"
    lines = [f"flush chain {chain}"]
    if vnis:
        numbers = ", ".join(map(str, sorted(vnis)))
        lines.append(
            f"add rule {chain} iifname != {_tunnels(instance)} @th,96,24 {{ {numbers} }} drop"
        )
    return "\n".join(lines) + "\n"


def confined_text(instance: Instance, containers: Collection[str]) -> str:
    """Write the transaction that confines exactly the containers with these bridge addresses."""
    derived = [str(ipv6_of(ipaddress.IPv4Interface(one)).ip) for one in containers]
    lines = _restated(instance, _CONFINED, containers) + _restated(
        instance, f"{_CONFINED}6", derived
    )
    return "\n".join(lines) + "\n"


def sources_text(instance: Instance, confined: Mapping[str, str]) -> str:
    """Write the transaction that lets confined containers send with their own addresses only.

    Args:
        instance: the daemon's.
        confined: by the names of their links to the NAT bridge, their IPv4 addresses there.
    """
    table = f"table bridge {instance.overlay_table}"
    chain = f"bridge {instance.overlay_table} sw_input"
    lines = [f"add {table}", f"delete {table}"]
    if confined:
        hook = "type filter hook input priority 0; policy accept;"
        lines += [f"add {table}", f"add chain {chain} {{ {hook} }}"]
    for link, address in sorted(confined.items()):
        derived = ipv6_of(ipaddress.IPv4Interface(address)).ip
        lines.append(f'add rule {chain} iifname "{link}" ip saddr != {address} drop')
        # It finds its neighbours with the others.
        allowed = f"{{ {derived}, fe80::/10, :: }}"
        lines.append(f'add rule {chain} iifname "{link}" ip6 saddr != {allowed} drop')
    return "\n".join(lines) + "\n"


def _restated(instance: Instance, name: str, elements: Iterable[str]) -> list[str]:
    text = ", ".join(elements)
    lines = [f"flush set inet {instance.overlay_table} {name}"]
    return (
        [*lines, f"add element inet {instance.overlay_table} {name} {{ {text} }}"]
        if text
        else lines
    )


def delete_text(instance: Instance) -> str:
    """Write the transaction that removes the table; it succeeds without one too."""
    return f"add table inet {instance.overlay_table}\ndelete table inet {instance.overlay_table}\n"
