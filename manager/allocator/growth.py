"""Gives a full network another subnet, and tells whether services fit on their networks. Pure.

Only an overlay network whose IPv4 subnet came from the cluster's address pool grows. The new subnet
is appended to `Network.subnets`. A task or VIP still has one IPv4 address, in any of them, and each
node gives its containers on-link routes to the other subnets, so no task restarts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable

import msgspec

from manager.allocator.subnets import free_subnets, network_capacity
from manager.store import Transaction, View
from proto.errors import ResourceExhaustedError
from proto.ids import NetworkID
from proto.networking.subnets import completed_subnet
from proto.objects import (
    OVERLAY,
    EndpointMode,
    Network,
    ReplicatedJobMode,
    ReplicatedMode,
    ServiceSpec,
    SubnetConfig,
)
from scheduler.place import eligible

SUBNETS_MAX = 64
"""How many IPv4 subnets a network can have."""


def obstacle(view: View, network: Network) -> str:
    """Say why a network cannot grow, as a remedy for a full one; "" if it can."""
    larger = "use a network with a larger --subnet"
    spec = network.spec
    is_chosen = any(config.subnet and ":" not in config.subnet for config in spec.subnets)
    if is_chosen or spec.driver != OVERLAY or spec.is_ingress or not ipv4_count(network):
        return larger
    if ipv4_count(network) >= SUBNETS_MAX:
        return f"{larger} (it has the maximum of {SUBNETS_MAX} subnets)"
    if next(free_subnets(view), None) is None:
        return f"{larger} (the cluster's address pool has no free subnet)"
    return ""


def grow(tx: Transaction, network_id: NetworkID) -> Network | None:
    """Give a network the next free subnet of the pool; None if it cannot have one."""
    network = tx.networks.get(network_id)
    if network is None or network.removed_at or obstacle(tx, network):
        return None
    added = completed_subnet(SubnetConfig(), next(free_subnets(tx)))
    ipv4 = ipv4_count(network)
    subnets = (*network.subnets[:ipv4], added, *network.subnets[ipv4:])
    return tx.update(msgspec.structs.replace(network, subnets=subnets))


def check_capacity(view: View, specs: Iterable[ServiceSpec], removed: Collection[str] = ()) -> None:
    """Refuse services whose tasks and VIPs do not fit on their networks, even after these grow.

    A change that needs no more addresses of a network than before is never refused for it.

    Args:
        view: the state before the services change, which has all their networks.
        specs: of new or changed services; each replaces the service with its name. They may name
            networks by ID or by name.
        removed: the names of services that are removed at the same time.

    Raises:
        ResourceExhaustedError: naming the network, the numbers, and the remedy.
    """
    changed = {spec.name: spec for spec in specs}
    needed = _demand(view, changed.values())
    free = free_subnets(view)
    for network_id in sorted(needed):
        network = view.networks.get(network_id)
        assert network is not None
        present = [service.spec for service in view.services.find("network", network_id)]
        staying = (
            spec for spec in present if spec.name not in changed and spec.name not in removed
        )
        total = needed[network_id] + _demand(view, staying)[network_id]
        if total <= _demand(view, present)[network_id]:
            continue
        total += sum(
            attached.network_id == network_id
            for node in view.nodes.find("address", (network_id, ""))
            for attached in node.attachments
        )
        remedy = obstacle(view, network) if total > network_capacity(network) else ""
        while not remedy and total > network_capacity(network):
            subnet = next(free, None)
            if subnet is None or ipv4_count(network) >= SUBNETS_MAX:
                remedy = "use a network with a larger --subnet (this one cannot grow that far)"
            else:
                subnets = (*network.subnets, completed_subnet(SubnetConfig(), subnet))
                network = msgspec.structs.replace(network, subnets=subnets)
        if remedy:
            raise ResourceExhaustedError(
                f"network {network.spec.name} has {network_capacity(network)} IP addresses, but "
                f"its services and tasks would need {total}; run fewer of them, or {remedy}"
            )


def _demand(view: View, specs: Iterable[ServiceSpec]) -> Counter[NetworkID]:
    """Count the addresses that services need on each network whose addresses managers allocate."""
    needed: Counter[NetworkID] = Counter()
    for spec in specs:
        has_vip = spec.endpoint is None or spec.endpoint.mode is not EndpointMode.DNSRR
        for asked in spec.task.networks:
            named = iter(view.networks.find("name", asked.target))
            network = view.networks.get(asked.target) or next(named, None)
            if network is not None and network.subnets:
                needed[network.id] += has_vip + _task_count(view, spec)
    return needed


def _task_count(view: View, spec: ServiceSpec) -> int:
    if isinstance(spec.mode, ReplicatedMode):
        return spec.mode.replicas
    if isinstance(spec.mode, ReplicatedJobMode):
        return min(spec.mode.max_concurrent, spec.mode.total_completions)
    return len(eligible(spec.task, view.nodes))


def ipv4_count(network: Network) -> int:
    """Count a network's IPv4 subnets."""
    return sum(":" not in config.subnet for config in network.subnets)
