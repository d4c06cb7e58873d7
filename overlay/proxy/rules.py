"""The rules between the HTTPS proxies and the tasks, as nftables text. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from overlay.gwbridge.rules import IS_KEPT, KEPT_MARK
from overlay.instance import Instance
from overlay.kernel.tables import Chain, Rule, Table, chain
from proto.ids import ContainerID
from proto.networking.networks import OverlayPeer, proxy_address, proxy_network
from proto.routing.proxy import PROXY_UID, ProxyAccess

PLAIN_VNI, ENCRYPTED_VNI = 4094, 4093
"""The mesh has 4095, and networks have those from 4096 on."""

_TARGETS, _PROXIES = "sw_targets", "sw_proxies"
_RESET = "meta l4proto tcp reject with tcp reset"

Place = tuple[str, int]
"""An IPv4 address and a TCP port."""


def table(instance: Instance) -> Table:
    """Return the table; its map and its set keep their elements when the rules are written."""
    name, place = f"inet {instance.proxy_table}", "ipv4_addr . inet_service"
    return Table(
        "inet",
        instance.proxy_table,
        declarations=(
            f"add map {name} {_TARGETS} {{ type {place} : {place}; }}",
            f"add set {name} {_PROXIES} {{ type ipv4_addr; }}",
        ),
    )


def chains(
    instance: Instance, own: OverlayPeer, port: int, access: ProxyAccess, *, has_tunnel: bool
) -> list[Chain]:
    """Return the rules of a node.

    Args:
        instance: the daemon's.
        own: this node.
        port: the cluster's data-path port.
        access: what the managers have told this node.
        has_tunnel: whether the encrypted link leads to other nodes.
    """
    kinds = (False, True)
    plain, encrypted = (proxy_network(port, is_encrypted=kind) for kind in kinds)
    addresses = [proxy_address(own.mesh_address, port, is_encrypted=kind) for kind in kinds]
    to_links, to_node = f"ip daddr {{ {plain}, {encrypted} }}", f"ip daddr {_set(addresses)}"
    links, tunnels = _names(instance.proxy_links), _names(instance.tunnel_links)
    admit = f"meta l4proto tcp ct mark set {KEPT_MARK:#x} accept"
    admitted = [
        f'iifname "{link}" ip daddr {address} ip saddr @{_PROXIES} {admit}'
        for link, address in zip(instance.proxy_links, addresses, strict=True)
    ]
    unreachable = (
        [] if has_tunnel else [f"ip daddr {encrypted} ip daddr != {addresses[1]} {_RESET}"]
    )
    is_proxy = f"meta skuid {PROXY_UID}"
    # The reset that refuses a connection passes the NAT chains too, in the state related.
    translate = f"{to_node} ct state new jump sw_translate"
    listening = " ".join(map(str, access.listening))
    return [
        chain("sw_from_link", "", *admitted, "drop"),
        chain("sw_to_link", "", *unreachable, f"{is_proxy} {admit}", _RESET, "drop"),
        # A connection that the kernel has forgotten counts as new, but it has no SYN.
        chain(
            "sw_from_proxy",
            "",
            f"tcp flags & (syn | ack) == syn {_RESET}",
            "meta l4proto != tcp drop",
        ),
        chain(
            "sw_translate",
            "",
            f"dnat ip to ip daddr . tcp dport map @{_TARGETS}",
            _RESET,
        ),
        chain(
            "sw_arriving",
            "type filter hook prerouting priority -170",
            f"udp dport {port} @th,96,24 {ENCRYPTED_VNI} iifname != {tunnels} drop",
            f"{to_links} iifname != {_names((*instance.proxy_links, 'lo'))} drop",
            f"ct state invalid,new,untracked iifname {links} goto sw_from_link",
        ),
        Chain(
            "sw_leaving",
            "type filter hook output priority -170",
            # `overlay.hostfirewall` reads the note.
            (Rule(f"ct state new {to_links} goto sw_to_link", f"listening {listening}"),),
        ),
        # After the chain `sw_leaving` of all daemons on this machine, whose proxies have one user.
        chain(
            "sw_confinement",
            "type filter hook output priority -165",
            f"ct state new {is_proxy} ct mark != {KEPT_MARK:#x} goto sw_from_proxy",
        ),
        chain("sw_prerouting", "type nat hook prerouting priority -102", translate),
        chain("sw_output", "type nat hook output priority -102", translate),
        chain(
            "sw_postrouting",
            "type nat hook postrouting priority 85",
            f'{IS_KEPT} oifname "{instance.bridge}" ip saddr {{ {plain}, {encrypted} }} masquerade',
        ),
    ]


def translations(
    access: ProxyAccess, own: OverlayPeer, port: int, containers: Mapping[ContainerID, str]
) -> dict[Place, Place]:
    """Return where each target leads, given the containers' addresses on the NAT bridge."""
    addresses = {
        kind: proxy_address(own.mesh_address, port, is_encrypted=kind) for kind in (False, True)
    }
    found = {}
    for target in access.targets:
        address = addresses[target.is_encrypted]
        backend = address if target.is_on_host else containers.get(target.container_id)
        if backend and target.number:
            found[address, target.number] = backend, target.port
    return found


def targets_text(
    instance: Instance, current: Mapping[Place, Place] | None, wanted: Mapping[Place, Place]
) -> str:
    """Write the transaction from the targets in force, None if unknown, to those wanted."""
    name, known = f"inet {instance.proxy_table} {_TARGETS}", current or {}
    lines = [f"flush map {name}\n"] if current is None else []
    if gone := [_place(key) for key, value in known.items() if wanted.get(key) != value]:
        lines.append(f"delete element {name} {_set(gone)}\n")
    if new := [f"{_place(k)} : {_place(v)}" for k, v in wanted.items() if known.get(k) != v]:
        lines.append(f"add element {name} {_set(new)}\n")
    return "".join(lines)


def proxies_text(instance: Instance, peers: Iterable[OverlayPeer], port: int) -> str:
    """Write the transaction that admits exactly the proxies among these nodes."""
    name = f"inet {instance.proxy_table} {_PROXIES}"
    addresses = [
        address
        for peer in peers
        for kind in ((False, True) if peer.is_proxy else ())
        if (address := proxy_address(peer.mesh_address, port, is_encrypted=kind))
    ]
    return f"flush set {name}\n" + (f"add element {name} {_set(addresses)}\n" if addresses else "")


def list_targets(instance: Instance) -> str:
    """Write the command whose JSON `listed_targets` reads."""
    return f"list table inet {instance.proxy_table}"


def listed_targets(listing: str) -> dict[Place, Place]:
    """Read the targets in force."""
    maps = (item.get("map", {}) for item in msgspec.json.decode(listing)["nftables"])
    return {
        tuple(key["concat"]): tuple(value["concat"])
        for found in maps
        for key, value in found.get("elem", ())
    }


def _place(place: Place) -> str:
    return f"{place[0]} . {place[1]}"


def _set(elements: Iterable[str]) -> str:
    return f"{{ {', '.join(elements)} }}"


def _names(links: Iterable[str]) -> str:
    return _set(f'"{link}"' for link in links)
