"""The nftables rules of fenced containers. Pure.

The bridge table tags each frame from a container's port with a number for its scope. The inet table
judges a tagged packet twice: after the translation of published ports, for link-local addresses and
other nodes, and on input, for whichever address leads to this node.
"""

from __future__ import annotations

import ipaddress
import zlib
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING

from overlay.kernel.tables import Chain, chain
from overlay.names import ipv6_of
from proto.networking.reach import LINK_LOCAL, NODES, Destination, ReachPolicy, parse_destination

if TYPE_CHECKING:
    from worker.network.reach.policy import Scope

# Queueing disciplines take the last four bits for a band, and 0 is best effort.
_TAG_BITS, _TAG_BASE = 0x3FFFFFF0, 0x40000000
_REFUSE = "goto sw_refuse"
_ALWAYS = (
    "ct direction reply accept",
    "meta l4proto { icmp, ipv6-icmp } accept",
    "meta l4proto { tcp, udp } th dport 53 accept",
)
_PUBLISHED = "ct status dnat accept"


def format_chains(
    table: str, links: Mapping[str, Scope], policy: ReachPolicy | None
) -> tuple[list[Chain], list[Chain]]:
    """Return the chains of the inet and of the bridge table, given the scope of each link."""
    tags = _choose_tags(table, set(links.values()))
    groups: dict[tuple[str, ...], list[int]] = {}
    for scope, tag in tags.items():
        texts = policy.list_allowed(scope.collection, scope.service_id) if policy else ()
        is_open = policy is None or scope.keeps_node_ports
        groups.setdefault((*texts, *[NODES] * is_open), []).append(tag)
    policy = policy or ReachPolicy()
    chains = [
        chain(
            "sw_refuse",
            "",
            "ct state invalid drop",  # A reset would end the connection of a late packet.
            "meta l4proto tcp reject with tcp reset",
            "reject",
        ),
        chain("sw_nodes", "", *_close_nodes(policy)),
    ]
    for i, texts in enumerate(groups):
        chains += _format_group(i, list(map(parse_destination, texts)), policy)
    for name, hook in (("to", "prerouting priority -90"), ("here", "input priority -20")):
        jumps = (f"{t} : goto sw_{name}{i}" for i, own in enumerate(groups.values()) for t in own)
        rule = f"meta priority vmap {_format_set(jumps)}"
        chains.append(chain(f"sw_{hook.split()[0]}", f"type filter hook {hook}", rule))
    ports = _format_set(f'"{name}" : {tags[scope]}' for name, scope in sorted(links.items()))
    # Before the zones, and before br_netfilter calls the IP hooks.
    hook = "type filter hook prerouting priority -310"
    return chains, [chain("sw_prerouting", hook, f"meta priority set iifname map {ports}")]


def _choose_tags(table: str, scopes: set[Scope]) -> dict[Scope, int]:
    """Return tags that stay while other scopes come and go, and differ from other tables' tags."""
    found: dict[int, Scope] = {}
    for scope in sorted(scopes):
        digest = zlib.crc32(f"{table} {scope}".encode())
        while (tag := _TAG_BASE | digest & _TAG_BITS) in found:
            digest += 1
        found[tag] = scope
    return {scope: tag for tag, scope in found.items()}


def _format_group(number: int, allowed: list[Destination], policy: ReachPolicy) -> list[Chain]:
    """Return the two chains for the containers that may reach these destinations."""
    addresses = [_allow(entry) for entry in allowed if entry.network is not None]
    nodes = [_allow(entry) for entry in allowed if entry.network is None]
    link_local = _match("daddr", map(str, LINK_LOCAL), _REFUSE)
    proxy = [f"tcp dport {port} accept" for port in policy.proxy_ports]
    start = (*_ALWAYS, *addresses)
    return [
        chain(f"sw_to{number}", "", *start, *link_local, _PUBLISHED, *nodes, "goto sw_nodes"),
        chain(f"sw_here{number}", "", *start, _PUBLISHED, *nodes, *proxy, _REFUSE),
    ]


def _allow(destination: Destination) -> str:
    network, ports = destination
    words = [] if network is None else [f"{_family(str(network))} daddr {network}"]
    if ports is not None:
        words.append(f"meta l4proto {{ tcp, udp, sctp }} th dport {_format_range(*ports)}")
    return " ".join([*words, "accept"])


def _close_nodes(policy: ReachPolicy) -> Iterator[str]:
    if policy.mesh:
        mesh6 = ipv6_of(ipaddress.IPv4Interface(policy.mesh)).network
        yield from _match("daddr", (policy.mesh, str(mesh6)), _REFUSE)
    programs = (" . ".join(map(str, program)) for program in policy.programs)
    yield from _match("daddr . meta l4proto . th dport", programs, _REFUSE)
    for protocol in sorted({protocol for protocol, _, _ in policy.ports}):
        spans = (_format_range(*span) for kind, *span in policy.ports if kind == protocol)
        yield f"{protocol} dport {_format_set(spans)} accept"
    yield from _match("daddr", policy.addresses, _REFUSE)


def _match(key: str, elements: Iterable[str], verdict: str) -> list[str]:
    """Return a rule for each IP version that the elements have."""
    families: dict[str, list[str]] = {}
    for element in elements:
        families.setdefault(_family(element), []).append(element)
    return [f"{family} {key} {_format_set(own)} {verdict}" for family, own in families.items()]


def _family(text: str) -> str:
    return "ip6" if ":" in text else "ip"


def _format_range(first: int, last: int) -> str:
    return f"{first}-{last}" if first < last else str(first)


def _format_set(elements: Iterable[str]) -> str:
    return f"{{ {', '.join(elements)} }}"
