"""Published ports and the way out by IPv6 on the NAT bridge, as nftables text. Pure.

Containers have an IPv6 address derived from their IPv4 address (`names.ipv6_of`), so nothing is
given out or remembered here. `table ip6 swarm` does for IPv6 what `rules` describes for IPv4, in
the same order. It is written, not read back: a chain named after the hash of its contents tells
that the kernel has it. [::1] is missing: the kernel lets no packet from there leave the
node, so `localhost` relays it.
"""

from __future__ import annotations

import hashlib
import ipaddress
import re
from collections.abc import Mapping

import msgspec

from overlay.api import PublishedPort
from overlay.gwbridge import rules
from overlay.gwbridge.rules import Key
from overlay.instance import Instance
from overlay.names import ipv6_of

_MARKER_CHARACTERS = 12

# The name of the chain that tells that these ports are in force, and the ports.
InForce = tuple[str, Mapping[Key, PublishedPort]]
_TO_THE_NODE = "ip6 daddr != ::1 fib daddr type local"
_PORT = "meta l4proto . th dport"
_LOOKUP = f"{_TO_THE_NODE} {_PORT}"
_HOOKS = {
    "sw_raw": "type filter hook prerouting priority -300",
    "sw_prerouting": "type nat hook prerouting priority -100",
    "sw_output": "type nat hook output priority -100",
    "sw_input": "type filter hook input priority 0",
    "sw_forward": "type filter hook forward priority 0",
    "sw_postrouting": "type nat hook postrouting priority 100",
}


def table_text(
    instance: Instance, gateway: ipaddress.IPv4Interface, ports: Mapping[Key, PublishedPort]
) -> tuple[str, str]:
    """Write the transaction that makes exactly these ports lead to their backends.

    Args:
        instance: whose table it is.
        gateway: the bridge's IPv4 address and network.
        ports: with IPv4 backends, as `rules.check_ports` gives them.

    Returns:
        The name of the chain that is there once it is done, and the text.
    """
    marker = marker_of(instance, gateway, ports)
    text = _base_text(instance, gateway) + "".join(_port_changes(instance, {}, ports))
    return marker, f"{text}add chain ip6 {instance.table} {marker}\n"


def marker_of(
    instance: Instance, gateway: ipaddress.IPv4Interface, ports: Mapping[Key, PublishedPort]
) -> str:
    """Name the chain that is there after `table_text`, without writing the rules of the ports."""
    contents = msgspec.msgpack.encode((_base_text(instance, gateway), sorted(ports.items())))
    return f"sw_all-{hashlib.sha256(contents).hexdigest()[:_MARKER_CHARACTERS]}"


def _base_text(instance: Instance, gateway: ipaddress.IPv4Interface) -> str:
    pool = ipv6_of(gateway).network
    refused = f"ct state new {_PORT} @sw_refused {_TO_THE_NODE}"
    kept = f"{rules.IS_KEPT} accept"
    chains = {
        # A container sends with addresses of its own only.
        "sw_raw": [f'iifname "{instance.bridge}" ip6 saddr != {{ {pool}, fe80::/10, :: }} drop'],
        "sw_prerouting": [kept, f"{_LOOKUP} vmap @sw_ports"],
        "sw_output": [kept, f"{_LOOKUP} vmap @sw_ports"],
        "sw_input": [
            kept,
            f"{refused} meta l4proto tcp reject with tcp reset",
            f"{refused} reject",
        ],
        "sw_forward": [
            f'iifname "{instance.bridge}" oifname != "{instance.bridge}" ct state invalid drop',
            f'oifname "{instance.bridge}" ct state established,related accept',
            f'oifname "{instance.bridge}" ct status dnat accept',
            f'oifname "{instance.bridge}" drop',
        ],
        "sw_postrouting": [
            f'oifname "{instance.bridge}" ip6 saddr {pool} masquerade',
            f'oifname != "{instance.bridge}" ip6 saddr {pool} masquerade',
        ],
    }
    lines = [
        f"add table ip6 {instance.table}",
        f"delete table ip6 {instance.table}",
        f"add table ip6 {instance.table}",
        f"add map ip6 {instance.table} sw_ports {{ type inet_proto . inet_service : verdict; }}",
        f"add set ip6 {instance.table} sw_refused {{ type inet_proto . inet_service; }}",
    ]
    for chain, hook in _HOOKS.items():
        lines.append(f"add chain ip6 {instance.table} {chain} {{ {hook}; policy accept; }}")
        lines += [f"add rule ip6 {instance.table} {chain} {rule}" for rule in chains[chain]]
    return "\n".join(lines) + "\n"


def changes(instance: Instance, current: InForce, wanted: InForce) -> list[str]:
    """Write the transactions from the ports in force to those wanted, each with its marker."""
    (former, before), (marker, after) = current, wanted
    # In between there is no marker, so the successor of a daemon that is killed writes all anew.
    texts = _port_changes(instance, before, after) or [""]
    texts[0] += f"delete chain ip6 {instance.table} {former}\n"
    texts[-1] += f"add chain ip6 {instance.table} {marker}\n"
    return texts


def _port_changes(
    instance: Instance, current: Mapping[Key, PublishedPort], wanted: Mapping[Key, PublishedPort]
) -> list[str]:
    """Rewrite what `rules` does for IPv4, whose order is what lets no connection fail."""
    before = rules.by_ipv6({key: port for key, port in current.items() if wanted.get(key) != port})
    after = rules.by_ipv6({key: port for key, port in wanted.items() if current.get(key) != port})
    texts = rules.port_changes(instance, before, after, (), is_ipv6=True)
    return [
        _TARGET.sub(_derived, text.replace(f" ip {instance.table} ", f" ip6 {instance.table} "))
        for text in texts
    ]


_TARGET = re.compile(r"(?<= dnat to )([0-9.]+)(?=:)")


def _derived(match: re.Match[str]) -> str:
    return f"[{ipv6_of(ipaddress.IPv4Interface(match[1])).ip}]"


def delete_text(instance: Instance) -> str:
    """Write the transaction that removes the table; it succeeds without one too."""
    return f"add table ip6 {instance.table}\ndelete table ip6 {instance.table}\n"
