"""Describes the networks of this node for the Engine API."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Mapping, Sequence

from engine.interfaces.backend import ContainerPlace, NodeBridge
from overlay.names import mac_of
from proto.ids import ContainerID, NetworkID, endpoint_id_of
from proto.networking.networks import OverlayNetwork
from proto.objects import GWBRIDGE_NAME, Network, NetworkSpec, SubnetConfig
from proto.parsing.names import task_name
from proto.sessions.assignments import Assignment
from worker.network.networking import ContainerNetworks
from worker.task.summary import ContainerSummary


class LocalNetworks:
    """The networks that this node knows, and the containers on them.

    Args:
        network: the part that connects containers.
        is_in_swarm: whether the node is a member of a cluster.
        assignments: returns the assignment of each container of a task.
        others: returns the containers without a task.
        bridge_name: the name of the NAT bridge on the node.
    """

    def __init__(
        self,
        network: ContainerNetworks,
        is_in_swarm: Callable[[], bool],
        assignments: Callable[[], Mapping[ContainerID, Assignment]],
        others: Callable[[], Sequence[ContainerSummary]],
        bridge_name: str = "gwbr",
    ) -> None:
        """Keep the sources."""
        self._network = network
        self._is_in_swarm = is_in_swarm
        self._assignments = assignments
        self._others = others
        self._bridge_name = bridge_name

    def bridge(self) -> NodeBridge | None:
        """Describe the node's NAT bridge; None if the node is in no swarm."""
        interface = self._network.gateway if self._is_in_swarm() else None
        if interface is None:
            return None
        containers = tuple(
            _place(
                place.container_id,
                f"gateway_{place.container_id[:12]}",
                NetworkID(GWBRIDGE_NAME),
                (f"{place.address}/{place.prefix_length}",),
                place.mac,
            )
            for place in self._network.bridged()
        )
        return NodeBridge(str(interface.network), str(interface.ip), self._bridge_name, containers)

    def here(self) -> Sequence[Network]:
        """Return the cluster's networks that this node knows: its containers', and the ingress."""
        return [_network(known) for known in self._network.here()]

    def map_places(self) -> Mapping[NetworkID, Sequence[ContainerPlace]]:
        """Return this node's containers on each network that has any."""
        found: dict[NetworkID, list[ContainerPlace]] = {}
        for container_id, one in sorted(self._assignments().items()):
            name = task_name(one.spec.name, one.task.slot, one.task.node_id, one.task.id)
            for attached in one.task.networks:
                key = attached.network_id
                addresses = attached.addresses or self._network.chosen_addresses(container_id, key)
                found.setdefault(key, []).append(_place(container_id, name, key, addresses))
        for other in self._others():
            for each in (each for each in other.memberships if each.mac):
                key = NetworkID(each.network_id)
                addresses = tuple(filter(None, (each.address, each.address6)))
                place = _place(other.id, other.name, key, addresses, each.mac)
                found.setdefault(key, []).append(place)
        return found


def _network(known: OverlayNetwork) -> Network:
    return Network(
        id=known.id,
        created_at=known.created_at,
        spec=NetworkSpec(
            name=known.name,
            driver=known.driver,
            config_from=known.config_from,
            labels=known.labels,
            options=known.options,
            has_ipv6=any(":" in subnet.cidr for subnet in known.subnets),
            is_internal=known.is_internal,
            is_attachable=known.is_attachable,
            is_ingress=known.is_ingress,
        ),
        subnets=tuple(
            SubnetConfig(subnet=subnet.cidr, gateway=subnet.gateway) for subnet in known.subnets
        ),
        vni=known.vni,
    )


def _place(
    container_id: ContainerID,
    name: str,
    network_id: NetworkID,
    addresses: tuple[str, ...],
    mac: str = "",
) -> ContainerPlace:
    return ContainerPlace(
        container_id=container_id,
        name=name,
        endpoint_id=endpoint_id_of(container_id, network_id),
        mac=mac or (mac_of(ipaddress.ip_interface(addresses[0]).ip) if addresses else ""),
        addresses=addresses,
    )
