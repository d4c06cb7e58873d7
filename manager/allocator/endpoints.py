"""Allocates what makes a service reachable: its published ports and virtual addresses. Pure."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from manager.allocator.addresses import AddressAllocator
from manager.allocator.fixed import check_chosen, check_rules, chosen_addresses
from manager.allocator.ports import allocate_ports
from manager.store import View
from proto.errors import InvalidError, NotFoundError
from proto.ids import NetworkID, ServiceID
from proto.networking.fixed_addresses import fixed_addresses
from proto.objects import (
    BRIDGE_NETWORK,
    GWBRIDGE_NAME,
    NODE_NETWORKS,
    PREDEFINED_NETWORKS,
    EndpointMode,
    Network,
    NetworkAddresses,
    NetworkAttachmentConfig,
    ServiceEndpoint,
    ServiceSpec,
    Task,
)


def allocate_endpoint(
    view: View,
    service_id: ServiceID,
    spec: ServiceSpec,
    old: ServiceEndpoint = ServiceEndpoint(),  # noqa: B008 -- frozen
) -> ServiceEndpoint:
    """Return a service's published ports and its virtual address on each of its networks.

    The service keeps the ports and addresses of `old` that it still needs.

    Args:
        view: the state of the cluster.
        service_id: the service's ID.
        spec: the service's spec, which names networks by their IDs.
        old: the ports and addresses that the service has until now.

    Raises:
        PreconditionError: another service has published one of the ports.
        ResourceExhaustedError: a network has no free address, or no port number is free.
        NotFoundError: a network does not exist any more.
        InvalidError, ConflictError: the tasks cannot have the addresses that the spec chooses.
    """
    check_rules(spec)
    addresses = AddressAllocator(view)
    networks = [
        network_of(view, asked.target)
        for asked in spec.task.networks
        if asked.target not in PREDEFINED_NETWORKS
    ]
    for network in networks:
        check_chosen(view, service_id, spec, network)
        addresses.keep(network, chosen_addresses(spec, network.id), service_id)
    ports = allocate_ports(view, service_id, spec.endpoint, old.ports)
    if spec.endpoint is not None and spec.endpoint.mode is EndpointMode.DNSRR:
        return ServiceEndpoint(ports=ports)
    kept = {place.network_id: place for place in old.virtual}
    virtual = (
        kept.get(one.id) or addresses.allocate(one, service_id) for one in networks if one.subnets
    )
    return ServiceEndpoint(ports=ports, virtual=tuple(virtual))


def network_of(view: View, target: str) -> Network:
    """Return the network with this ID or name.

    Raises:
        NotFoundError: there is no such network, or it is being removed.
    """
    network = PREDEFINED_NETWORKS.get(target) or view.networks.get(target)
    if network is None:
        network = next(iter(view.networks.find("name", target)), None)
    if network is None or network.removed_at:
        raise NotFoundError("network", target, f"network {target} not found")
    return network


def with_network_ids(view: View, spec: ServiceSpec) -> ServiceSpec:
    """Return a service's spec with its networks named by their IDs.

    A name may belong to another network later, an ID may not.

    Raises:
        NotFoundError: a network does not exist.
        InvalidError: a network is the ingress network, is named twice, or excludes the others.
    """
    networks: list[NetworkAttachmentConfig] = []
    for asked in spec.task.networks:
        if asked.target == GWBRIDGE_NAME:
            raise InvalidError(
                f"network {asked.target} is local to each node and cannot be used with services: "
                "create an overlay network with: docker network create -d overlay NAME"
            )
        network = network_of(view, asked.target)
        if network.spec.is_ingress:
            raise InvalidError(
                "Service cannot be explicitly attached to the ingress network "
                f'"{network.spec.name}"'
            )
        if any(other.target == network.id for other in networks):
            raise InvalidError(f"service {spec.name} lists network {network.spec.name} twice")
        networks.append(msgspec.structs.replace(asked, target=network.id))
    _check_node_networks(spec, networks)
    if tuple(networks) == spec.task.networks:
        return spec
    task = msgspec.structs.replace(spec.task, networks=tuple(networks))
    return msgspec.structs.replace(spec, task=task)


def _check_node_networks(spec: ServiceSpec, networks: Sequence[NetworkAttachmentConfig]) -> None:
    """Refuse a spec that combines a node's own network (host or none) with others or with ports."""
    alone = next((asked.target for asked in networks if asked.target in NODE_NETWORKS), None)
    if alone is None:
        return
    if len(networks) > 1:
        raise InvalidError(
            f"service {spec.name} is on network {alone}, which cannot be combined with other "
            "networks: remove either it or the others"
        )
    if spec.endpoint is not None and spec.endpoint.ports:
        reason = "it already uses the node's ports" if alone == "host" else "it has no connectivity"
        raise InvalidError(
            f"service {spec.name} publishes ports, but is on network {alone}, where {reason}: "
            "remove the published ports"
        )


def allocate_places(
    view: View, addresses: AddressAllocator, spec: ServiceSpec, task: Task
) -> tuple[NetworkAddresses, ...]:
    """Return the addresses of a new task, for each network in the order of its spec.

    Raises:
        ConflictError: the task before it in its slot still has the address that they share.
        ResourceExhaustedError: a network has no free address.
        NotFoundError: a network does not exist any more.
    """
    return tuple(
        NetworkAddresses(network_id=NetworkID(asked.target))
        if asked.target in NODE_NETWORKS
        else addresses.allocate(
            network_of(view, asked.target),
            task.id,
            tuple(map(str, fixed_addresses(asked.driver_options, task.slot))),
            task.service_id,
        )
        for asked in spec.task.networks
        if asked.target != BRIDGE_NETWORK.id
    )
