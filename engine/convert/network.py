"""Converts networks from and to JSON. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterable, Mapping
from typing import Any

import msgspec

from engine.convert.common import Json, collection_member, meta
from engine.convert.wire import decoded
from engine.interfaces.backend import ContainerPlace, NodeBridge
from engine.schema.exceptions import IPAM_DRIVER, LOCAL_SCOPE
from engine.schema.write import to_json
from gotext.timestamps import rfc3339
from overlay.bridges.options import ICC, MASQUERADE, NAME
from proto.ids import NetworkID, container_id_of, endpoint_id_of
from proto.networking.fixed_addresses import IPAddress
from proto.objects import (
    GWBRIDGE_NAME,
    Network,
    NetworkAddresses,
    NetworkSpec,
    Service,
    SubnetConfig,
    Task,
)
from worker.task.summary import ContainerSummary

SWARM_SCOPE = "swarm"
_UINT64_MAX = 2**64 - 1


class TaskPlace(msgspec.Struct, frozen=True):
    """A running task, with its full name and the address of its node."""

    task: Task
    name: str
    node_address: str


def network_spec_of(value: Any) -> NetworkSpec:
    """Read the body of /networks/create.

    Raises:
        InvalidError: a member has a wrong value.
        NotImplementedYetError: the body asks for a feature that this version does not have.
    """
    return decoded(value, NetworkSpec)


def network_to_json(network: Network, containers: Iterable[ContainerPlace] = ()) -> Json:
    """Convert a network of the cluster to JSON.

    Args:
        network: the network.
        containers: this node's containers on it.
    """
    spec = network.spec
    return _network(
        network.id,
        SWARM_SCOPE,
        msgspec.structs.replace(
            spec, subnets=network.subnets, options={**_driver_state(network), **spec.options}
        ),
        created_at=network.created_at,
        containers={one.container_id: _place_to_json(one) for one in containers},
    ) | collection_member(network.collection)


def _driver_state(network: Network) -> dict[str, str]:
    """Return what the managers have chosen for a network's driver."""
    if not network.vni:
        return {}
    return {"com.docker.network.driver.overlay.vxlanid_list": str(network.vni)}


def status_to_json(subnets: Iterable[SubnetConfig], addresses: Iterable[str]) -> Json:
    """Count the addresses of a network that are in use, and those that are free.

    Args:
        subnets: the network's subnets.
        addresses: those that have an owner, with their prefix length.
    """
    taken = {ipaddress.ip_interface(text).ip for text in addresses if text}
    return {"IPAM": {"Subnets": {one.subnet: _subnet_status(one, taken) for one in subnets}}}


def _subnet_status(config: SubnetConfig, taken: Collection[IPAddress]) -> Json:
    from manager.allocator.addresses import range_of  # noqa: PLC0415 -- late

    subnet = ipaddress.ip_network(config.subnet)
    # A network without a gateway keeps no address for it.
    gateway = config.gateway or str(subnet.network_address)
    addresses = range_of(msgspec.structs.replace(config, gateway=gateway))
    used = {int(address) for address in taken if address in subnet} | addresses.reserved
    size = addresses.last - addresses.first + 1
    in_range = sum(addresses.first <= number <= addresses.last for number in used)
    return {"IPsInUse": len(used), "DynamicIPsAvailable": min(size - in_range, _UINT64_MAX)}


def service_place_to_json(
    service: Service, network_id: NetworkID, tasks: Iterable[TaskPlace]
) -> Json:
    """Write what `network inspect --verbose` shows of a service.

    Source: moby `api/types/network` (`ServiceInfo`). There are no ports: they are published on the
    nodes, not on a network. `LocalLBIndex` numbers a rule of Docker's load balancer.
    """
    return {
        "VIP": _address(service.endpoint.virtual, network_id),
        "Ports": [],
        "LocalLBIndex": 0,
        "Tasks": [
            {
                "Name": place.name,
                "EndpointID": endpoint_id_of(container_id_of(place.task.id), network_id),
                "EndpointIP": _address(place.task.networks, network_id),
                "Info": {"Host IP": place.node_address},
            }
            for place in tasks
        ],
    }


def _address(places: Iterable[NetworkAddresses], network_id: NetworkID) -> str:
    """Return the first address on a network, without its prefix length; "" if there is none."""
    found = (place.addresses[0] for place in places if place.network_id == network_id)
    return next(found, "").partition("/")[0]


def attached_network_to_json(network: Network) -> Json:
    """Convert a network as part of a task's JSON. Source: Engine API (`types/swarm.Network`)."""
    spec = network.spec
    subnets = [to_json(config) for config in network.subnets]
    return {
        "ID": network.id,
        **meta(network.version, network.created_at, network.updated_at),
        "Spec": {
            "Name": spec.name,
            "Labels": dict(spec.labels),
            "DriverConfiguration": {"Name": spec.driver, "Options": dict(spec.options)},
            "IPv6Enabled": spec.has_ipv6,
            "Internal": spec.is_internal,
            "Attachable": spec.is_attachable,
            "Ingress": spec.is_ingress,
            "IPAMOptions": {"Driver": {"Name": IPAM_DRIVER}, "Configs": subnets},
            "Scope": SWARM_SCOPE,
        },
        "DriverState": {
            "Name": spec.driver,
            "Options": _driver_state(network),
        },
        "IPAMOptions": {"Driver": {"Name": IPAM_DRIVER}, "Configs": subnets},
    }


def node_network_to_json(
    network: Network, scope: str, containers: Iterable[ContainerSummary] = ()
) -> Json:
    """Convert a network that each node has by itself, with those of `containers` that run on it.

    Clients that look for a service's networks expect it in the scope `swarm`.
    """
    places: dict[str, Json] = {
        container.id: _place_to_json(
            ContainerPlace(
                container_id=container.id,
                name=container.name,
                endpoint_id=endpoint_id_of(container.id, network.id),
                mac="",
                addresses=(),
            )
        )
        for container in containers
        if container.pid and container.network_mode == network.spec.name
    }
    return _network(network.id, scope, network.spec, containers=places)


def bridge_to_json(bridge: NodeBridge, network_id: str) -> Json:
    """Convert the node's own bridge, under the name that clients expect."""
    spec = NetworkSpec(
        name=GWBRIDGE_NAME,
        driver="bridge",
        options={ICC: "false", MASQUERADE: "true", NAME: bridge.interface},
        subnets=(SubnetConfig(subnet=bridge.subnet, gateway=bridge.gateway),),
    )
    containers: dict[str, Json] = {
        place.container_id: _place_to_json(place) for place in bridge.containers
    }
    return _network(network_id, LOCAL_SCOPE, spec, containers=containers)


def own_network_to_json(network: Network, containers: Iterable[ContainerSummary] = ()) -> Json:
    """Convert a network of this node's own containers to JSON, with those that are on it."""
    spec = msgspec.structs.replace(network.spec, subnets=network.subnets)
    places: dict[str, Json] = {
        one.id: {
            "Name": one.name,
            "EndpointID": endpoint_id_of(one.id, network.id),
            "MacAddress": place.mac,
            "IPv4Address": place.address,
            "IPv6Address": place.address6,
        }
        for one in containers
        for place in one.memberships
        if place.network_id == network.id and (place.address or place.address6)
    }
    return _network(
        network.id, LOCAL_SCOPE, spec, created_at=network.created_at, containers=places
    ) | collection_member(network.collection)


def _network(
    network_id: str,
    scope: str,
    spec: NetworkSpec,
    *,
    created_at: float = 0.0,
    containers: Mapping[str, Json] | None = None,
) -> Json:
    members = to_json(spec)
    members["Id"] = network_id
    members["Created"] = rfc3339(created_at)
    members["Scope"] = scope
    members["IPAM"] |= {"Driver": IPAM_DRIVER, "Options": None}
    members["Containers"] = dict(containers or {})
    return members


def _place_to_json(place: ContainerPlace) -> Json:
    return {
        "Name": place.name,
        "EndpointID": place.endpoint_id,
        "MacAddress": place.mac,
        "IPv4Address": next((text for text in place.addresses if ":" not in text), ""),
        "IPv6Address": next((text for text in place.addresses if ":" in text), ""),
    }
