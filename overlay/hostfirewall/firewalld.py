"""Swarm's zone and policy in firewalld's permanent configuration. Pure.

firewalld accepts connections with a translated destination by itself, which covers published ports.
The zone lets containers out, as dockerd's zone does. The policy opens the data-path ports, on which
`underlay_rules` admits only the cluster's nodes. A second one opens a manager's ports to these.
Source: firewalld.zone(5), firewalld.policy(5).
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from overlay.hostfirewall.chains import Openings
from overlay.instance import Instance

MEMBERS_POLICY = "swarmd-to"
_HEADER = '<?xml version="1.0" encoding="utf-8"?>\n'
_INTERFACE = re.compile(r"<interface\s+name=[\"']([^\"']*)")


def zone_file(instance: Instance) -> str:
    """Return the zone's path below /etc/firewalld. A zone's name has at most 17 characters."""
    return f"zones/{instance.table}.xml".replace("swarm", "swarmd", 1)


def policy_file(instance: Instance) -> str:
    """Return the policy's path. Its name has at most 18 characters, and is not that of a zone."""
    return f"policies/{instance.table}.xml".replace("swarm", "swarmd-in", 1)


def members_file(instance: Instance) -> str:
    """Return the path of the policy for the manager's ports."""
    return f"policies/{instance.table}.xml".replace("swarm", MEMBERS_POLICY, 1)


def members_policy(openings: Openings) -> str:
    """Return that policy. With a positive priority it follows the zones and their denials."""
    rules = "".join(
        f'  <rule family="{name}"><source address="{address}"/>'
        f'<port port="{openings.format_manager_ports("-")}" protocol="tcp"/><accept/></rule>\n'
        for family, name in (("ip", "ipv4"), ("ip6", "ipv6"))
        for address in openings.list_members(family)
    )
    return (
        f'{_HEADER}<policy target="CONTINUE" priority="32000">\n'
        "  <description>Nodes of Swarm. swarmd writes this file.</description>\n"
        f'  <ingress-zone name="ANY"/>\n  <egress-zone name="HOST"/>\n{rules}</policy>\n'
    )


def unbound(openings: Openings, other_zones: Iterable[str]) -> list[str]:
    """Return the bridges that no other zone has."""
    bound = {name for text in other_zones for name in interfaces_in(text)}
    return [bridge for bridge in openings.bridges if bridge not in bound]


def interfaces_in(zone: str) -> set[str]:
    """Return the interfaces that the text of a zone's file names."""
    return set(_INTERFACE.findall(zone))


def files(openings: Openings, other_zones: Iterable[str]) -> dict[str, str]:
    """Return the files that firewalld needs, by path.

    Args:
        openings: what to accept.
        other_zones: the text of all other zones. A link can be in one zone only, so the bridge
            stays where an administrator has put it.
    """
    instance = openings.instance
    bridges = unbound(openings, other_zones)
    interface = "".join(f'  <interface name="{bridge}"/>\n' for bridge in bridges)
    found = {
        zone_file(instance): (
            f'{_HEADER}<zone target="ACCEPT">\n'
            "  <description>Containers of Swarm. swarmd writes this file.</description>\n"
            f"{interface}  <forward/>\n</zone>\n"
        )
    }
    if openings.udp_ports is not None:
        first, last = openings.udp_ports
        proxy = "".join(
            f'  <port port="{n}" protocol="tcp"/>\n'
            for n in (*(openings.proxy_ports or ()), *openings.volume_ports)
        )
        found[policy_file(instance)] = (
            f'{_HEADER}<policy target="CONTINUE">\n'
            "  <description>Overlay networks of Swarm. swarmd writes this file.</description>\n"
            '  <ingress-zone name="ANY"/>\n  <egress-zone name="HOST"/>\n'
            f'  <port port="{first}-{last}" protocol="udp"/>\n{proxy}</policy>\n'
        )
    return found
