"""Finds ports that other daemons in this network namespace have published, or that swarms need.

Blocking, for threads in the node's own namespace. The kernel's rules are the record, so a port is
held also while its daemon is being restarted. The first daemon that publishes a port keeps it.
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Mapping, Sequence
from types import MappingProxyType

from overlay.api import PublishedPort
from overlay.gwbridge import rules
from overlay.gwbridge.links import owner_of
from overlay.hostfirewall import manager_port_rules
from overlay.instance import Instance, described, others_of
from overlay.kernel.nft import Nft, NftError
from overlay.kernel.tables import chain_names, table_names
from overlay.ports import mesh_rules, range_rules
from overlay.ports.ranges import PortRange, keys_of
from overlay.vxlan import underlay_rules
from proto.errors import ConflictError
from proto.objects import are_addresses_apart


def refuse_same_mark(own: Instance) -> None:
    """Refuse to begin beside a daemon whose packets have the same marks: one in 128 does.

    Raises:
        ConflictError: naming the daemon, and the remedy.
        NftError: the kernel refused.
        OSError: the same.
    """
    if not own.has_peers:
        return  # Only the routing mesh depends on a mark of its own.
    others = others_of(own, table_names("ip"))
    without_mesh = {
        sibling.suffix
        for daemon in (own, *others)
        for sibling in (daemon.of_bridge(), daemon.of_networks())
    }
    for other in others:
        if other.mark == own.mark and other.suffix not in without_mesh:
            raise ConflictError(
                f"{owner_of(other)} on this node uses the same packet mark; start this daemon "
                "with another --instance"
            )


def ports_of_others(own: Instance, nft: Nft) -> dict[rules.Key, Instance]:
    """Return each port that another daemon has published, with that daemon.

    Raises:
        NftError: the kernel refused.
    """
    return list_published(others_of(own, table_names("ip")), nft)


def list_published(instances: Sequence[Instance], nft: Nft) -> dict[rules.Key, Instance]:
    """Return the same for any daemons or bridges."""
    tables = table_names("ip")
    found: dict[rules.Key, Instance] = {}
    for other in instances:
        found |= dict.fromkeys(keys_of(range_rules.held_by(other)), other)
        for table, command in (
            (other.table, rules.published_by(other)),
            (other.mesh_table, mesh_rules.published_by(other)),
        ):
            if table not in tables:
                continue
            try:
                ports = rules.listed_ports(nft.list_json(command))
            except NftError:
                continue  # the other daemon is removing its table
            found |= dict.fromkeys(ports, other)
    return found


def _ports_of_swarms(own: Instance, nft: Nft) -> dict[rules.Key, str]:
    """Return the ports of this node that a swarm needs for itself, each with its purpose."""
    chains = chain_names("inet")
    tables = {table for table, _ in chains}
    found: dict[rules.Key, str] = {}
    for one in (own, *others_of(own, tables)):
        if one.ports_table in tables:
            listing = nft.list_json(manager_port_rules.listened_on(one))
            for port in manager_port_rules.listed_ports(listing):
                found["tcp", port] = "reserved for its swarm manager"
    for port in underlay_rules.ports_in(name for _, name in chains):
        found["udp", port] = "reserved for overlay network traffic"
    return found


def _is_apart(
    port: PublishedPort | PortRange | None,
    holder: Instance,
    key: rules.Key,
    nft: Nft,
    ranges: Sequence[PortRange],
) -> bool:
    """Tell whether a port and that of another daemon answer at different addresses of the node.

    `ranges` are those of that daemon.
    """
    if port is None or not port.address:
        return False
    places = (port,) if isinstance(port, PortRange) else port.places
    others = {span.address for span in ranges if span.protocol == key[0] and key[1] in span.numbers}
    if not others:
        try:
            listing = nft.list_json(rules.rules_of_port(holder, key))
        except NftError:
            return False  # A port of the mesh has no such rules, and answers at all addresses.
        other = rules.listed_port(key, listing)
        others = {""} if other is None else {place.address for place in other.places}
    return are_addresses_apart({place.address for place in places}, others)


def refuse_held(
    own: Instance,
    nft: Nft,
    ports: Collection[rules.Key],
    wanted: Mapping[rules.Key, PublishedPort | PortRange] = MappingProxyType({}),
) -> None:
    """Refuse ports that another daemon has published, or without which the swarm would break.

    Args:
        own: this daemon.
        nft: of the node's namespace.
        ports: those in question.
        wanted: where they are to lead; two daemons may have one at different addresses.

    Raises:
        ConflictError: naming the first of them, who has it, and the remedy.
        NftError: the kernel refused.
        OSError: the same.
    """
    if not ports:
        return
    needed = _ports_of_swarms(own, nft)
    for key in sorted(key for key in needed if key in ports):
        raise ConflictError(
            f"port {key[1]}/{key[0]} of this node is {needed[key]}; publish a different port"
        )
    held = ports_of_others(own, nft)
    ranges_of = functools.cache(range_rules.held_by)
    for key in sorted(key for key in held if key in ports):
        if _is_apart(wanted.get(key), held[key], key, nft, ranges_of(held[key])):
            continue
        owner = owner_of(held[key])
        if owner == described(own.directory):
            # A daemon's tasks and its users' containers are on different bridges.
            owner = "a service, or by another container"
        raise ConflictError(
            f"port {key[1]}/{key[0]} of this node is published by {owner}; publish a different "
            "port, or stop what is using it"
        )
