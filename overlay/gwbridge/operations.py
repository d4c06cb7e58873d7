"""Plans the operations that bring the node's network to its desired state at a start.

Pure. `decide_gateway` chooses the bridge's address, and `plan` lists the operations in the order in
which to carry them out. Links of removed containers are deleted first, so that later rules cannot
lead to them. Rules are set before the settings that open 127.0.0.0/8 to the bridge. If everything
is in its desired state, the plan is empty. An interrupted plan can be made and carried out again.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping

import msgspec

from overlay.gwbridge import rules
from overlay.gwbridge.desired import Desired, kernel_settings
from overlay.gwbridge.ipam import choose_pool
from overlay.gwbridge.observed import Observed
from overlay.instance import described, directory_of
from overlay.kernel.rtnetlink import FILTERED_GROUP, LINK_GROUP, Link
from overlay.names import Owner, parse_link_alias
from proto.errors import ConflictError
from proto.ids import ContainerID


class DeleteLinks(msgspec.Struct, frozen=True):
    """Delete links by name, all at once."""

    names: tuple[str, ...]


class RemoveNamespace(msgspec.Struct, frozen=True):
    """Unmount and remove a file of the run directory."""

    name: str


class CreateBridge(msgspec.Struct, frozen=True):
    """Make the bridge, without address, down."""

    mac: str


class SetAlias(msgspec.Struct, frozen=True):
    """Write a link's alias."""

    name: str
    alias: str


class DeleteBridgeAddress(msgspec.Struct, frozen=True):
    """Take an address from the bridge."""

    interface: ipaddress.IPv4Interface


class AddBridgeAddress(msgspec.Struct, frozen=True):
    """Give the bridge an address."""

    interface: ipaddress.IPv4Interface


class BringBridgeUp(msgspec.Struct, frozen=True):
    """Bring the bridge up."""


class AttachPort(msgspec.Struct, frozen=True):
    """Make a live container's link a port of the bridge again."""

    name: str
    alias: str


class ChangeRules(msgspec.Struct, frozen=True):
    """Run a transaction of the base chains."""

    text: str


class WriteSetting(msgspec.Struct, frozen=True):
    """Write a file below /proc/sys; nothing when the kernel does not have it."""

    path: str
    value: str


type Operation = (
    DeleteLinks
    | RemoveNamespace
    | CreateBridge
    | SetAlias
    | DeleteBridgeAddress
    | AddBridgeAddress
    | BringBridgeUp
    | AttachPort
    | ChangeRules
    | WriteSetting
)


class Plan(msgspec.Struct, frozen=True):
    """Operations in order, and the attachments that stay as they are."""

    operations: tuple[Operation, ...]
    adopted: dict[ContainerID, Owner]


def describe(operation: Operation) -> str:
    """Describe an operation in one short line, for the log."""
    return "ChangeRules()" if isinstance(operation, ChangeRules) else repr(operation)


def wrongly_isolated(observed: Observed, *, is_filtered: bool) -> list[ContainerID]:
    """List the containers whose ports are isolated in the other way; see `isolation_rules`."""
    wrong = LINK_GROUP if is_filtered else FILTERED_GROUP
    return sorted(owner.container_id for link, owner in _finished(observed) if link.group == wrong)


def decide_gateway(
    requested: str, observed: Observed, live: frozenset[ContainerID]
) -> ipaddress.IPv4Interface:
    """Choose the bridge's address and network.

    Live containers have addresses that cannot change, so their network stays whatever is
    requested now. Without any, the network of a bridge from an earlier start stays unless another
    is requested or something else uses it meanwhile.

    Raises:
        ConflictError: a link that is not ours has the bridge's name.
        InvalidError: see `choose_pool`.
        ResourceExhaustedError: see `choose_pool`.
    """
    bridge = observed.bridge
    if bridge is not None and not observed.has_our_bridge:
        raise ConflictError(_not_ours(bridge))
    networks = [
        owner.interface.network for _, owner in _finished(observed) if owner.container_id in live
    ]
    if networks:
        pool = max(sorted(set(networks)), key=networks.count)
    else:
        kept = [interface.network for interface in observed.bridge_interfaces]
        is_free = bool(kept) and not any(kept[0].overlaps(other) for other in observed.occupied)
        asked = requested or (str(kept[0]) if is_free else "")
        pool = choose_pool(asked, observed.occupied)
    return ipaddress.IPv4Interface((pool.network_address + 1, pool.prefixlen))


def _not_ours(bridge: Link) -> str:
    """Say whose link has the bridge's name, and what to do."""
    directory = directory_of(bridge.alias)
    if directory is None:
        return (
            f"an interface named {bridge.name} exists on this node and was not created by swarm; "
            f'rename or delete it ("ip link delete {bridge.name}")'
        )
    return (
        f"the bridge {bridge.name} on this node belongs to {described(directory)}; start this "
        "daemon with another --instance, or, if the other daemon no longer exists, delete the "
        f'interface ("ip link delete {bridge.name}")'
    )


def plan(desired: Desired, observed: Observed) -> Plan:
    """List the operations that turn `observed` into `desired`."""
    repairs = repair(desired, observed)
    leftovers = _leftovers(observed, _adopted(desired, observed))
    return Plan((*leftovers, *repairs.operations), repairs.adopted)


def repair(desired: Desired, observed: Observed) -> Plan:
    """List the operations that create what is missing of `desired`, without removing anything."""
    adopted = _adopted(desired, observed)
    operations: list[Operation] = []
    base = rules.base(observed.instance, desired.gateway.network)
    change = rules.base_change(observed.instance, base, observed.table)
    if change:
        operations.append(ChangeRules(change))
    operations += _bridge(desired, observed)
    operations += _ports(observed, adopted)
    operations += [
        WriteSetting(path, value)
        for path, value in kernel_settings(observed.instance)
        if observed.settings.get(path, "") != value
        and (path in observed.settings or f"/{observed.instance.bridge}/" in path)
    ]
    return Plan(tuple(operations), {owner.container_id: owner for owner in adopted})


def _finished(observed: Observed) -> list[tuple[Link, Owner]]:
    found: list[tuple[Link, Owner]] = []
    for link in observed.container_links:
        owner = parse_link_alias(observed.instance, link.alias)
        if owner is not None:
            found.append((link, owner))
    return found


def _adopted(desired: Desired, observed: Observed) -> list[Owner]:
    """Keep finished links of live containers; of two that claim one address, the first by ID."""
    owners: list[Owner] = []
    taken = {desired.gateway.ip}
    for _, owner in sorted(_finished(observed), key=lambda pair: pair[1].container_id):
        is_ours = owner.interface.network == desired.gateway.network
        if owner.container_id in desired.live and is_ours and owner.interface.ip not in taken:
            taken.add(owner.interface.ip)
            owners.append(owner)
    return owners


def _leftovers(observed: Observed, adopted: list[Owner]) -> list[Operation]:
    kept = {owner.container_id: owner for owner in adopted}
    unowned = sorted(
        link.name
        for link in observed.container_links
        if not _is_among(parse_link_alias(observed.instance, link.alias), kept)
    )
    operations: list[Operation] = [DeleteLinks(tuple(unowned))] if unowned else []
    operations += [
        RemoveNamespace(name) for name in sorted(observed.namespaces) if name not in kept
    ]
    return operations


def _bridge(desired: Desired, observed: Observed) -> list[Operation]:
    bridge = observed.bridge
    operations: list[Operation] = []
    if bridge is None:
        operations.append(CreateBridge(desired.mac))
    instance = observed.instance
    if bridge is None or bridge.alias != instance.bridge_alias:
        operations.append(SetAlias(instance.bridge, instance.bridge_alias))
    present = observed.bridge_interfaces
    operations += [
        DeleteBridgeAddress(interface) for interface in present if interface != desired.gateway
    ]
    if desired.gateway not in present:
        operations.append(AddBridgeAddress(desired.gateway))
    if bridge is None or not bridge.is_up:
        operations.append(BringBridgeUp())
    return operations


def _ports(observed: Observed, adopted: list[Owner]) -> list[Operation]:
    bridge = observed.bridge
    kept = {owner.container_id: owner for owner in adopted}
    return [
        AttachPort(link.name, link.alias)
        for link, owner in _finished(observed)
        if (bridge is None or link.master != bridge.index or not link.is_up)
        and _is_among(owner, kept)
    ]


def _is_among(owner: Owner | None, owners: Mapping[ContainerID, Owner]) -> bool:
    return owner is not None and owners.get(owner.container_id) == owner
