"""Converts a container of this node to JSON, for `docker ps`. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TypeGuard

import msgspec

from engine.convert.common import Json, collection_member, compact
from engine.interfaces.backend import ContainerPlace, NodeBridge
from gotext.timestamps import elapsed_seconds
from proto.ids import ContainerID, NetworkID, default_hostname, endpoint_id_of
from proto.objects import (
    ALL_ADDRESSES,
    ALL_ADDRESSES6,
    PREDEFINED_NETWORKS,
    Mount,
    Network,
    NodePort,
    PortConfig,
    SubnetConfig,
)
from proto.objects.network import BRIDGE_NETWORK
from worker.standalone.planning import exposed_ports_of
from worker.task.summary import ContainerSummary, NetworkMembership, StateWord

_MINUTE, _HOUR, _DAY = 60, 3600, 86400

_HEALTH_TEXTS = {
    "": "",
    "starting": " (health: starting)",
    "healthy": " (healthy)",
    "unhealthy": " (unhealthy)",
}

# Each row: the upper limit in seconds; the length of the unit in seconds; the unit's name. A text
# with a capital letter is the whole result.
_SPANS: tuple[tuple[int | None, int, str], ...] = (
    (1, 1, "Less than a second"),
    (_MINUTE, 1, "second"),
    (2 * _MINUTE, 1, "About a minute"),
    (_HOUR, _MINUTE, "minute"),
    (2 * _HOUR, 1, "About an hour"),
    (2 * _DAY, _HOUR, "hour"),
    (14 * _DAY, _DAY, "day"),
    (60 * _DAY, 7 * _DAY, "week"),
    (730 * _DAY, 30 * _DAY, "month"),
    (None, 365 * _DAY, "year"),
)


def summary_to_json(
    container: ContainerSummary,
    networks: Mapping[str, Json] | None = None,
    *,
    now: float,
    has_ipv6: bool = False,
) -> Json:
    """Convert a container to JSON.

    Args:
        container: the container.
        networks: its places on networks by their names, as `endpoint_to_json` writes them.
        now: the time in seconds since the epoch.
        has_ipv6: see `ports_of`.
    """
    spec = container.spec
    return {
        "Id": container.id,
        "Names": [f"/{container.name}"],
        "Image": container.image,
        **collection_member(container.collection),
        "ImageID": container.image_id,
        "Command": _command_text(container.argv),
        "Created": int(container.created_at),
        "Ports": ports_of(container, has_ipv6=has_ipv6) + _unpublished(container),
        "Labels": dict(container.labels),
        "State": container.state,
        "Status": _status_text(container, now),
        "HostConfig": {
            "NetworkMode": container.created_network_mode or container.network_mode,
            **compact({"Annotations": {} if spec is None else dict(spec.host.annotations)}),
        },
        "NetworkSettings": {"Networks": dict(networks or {})},
        "Mounts": [mount_to_json(mount) for mount in container.mounts],
        "Health": {
            "Status": container.health or "none",
            "FailingStreak": container.failing_streak,
        },
    }


def endpoint_to_json(place: ContainerPlace, network: Network) -> Json:
    """Convert a container's place on a network to JSON."""
    members: Json = {"NetworkID": network.id, "EndpointID": place.endpoint_id}
    members |= {"MacAddress": place.mac, "Gateway": "", "IPAddress": "", "IPPrefixLen": 0}
    members |= {"IPv6Gateway": "", "GlobalIPv6Address": "", "GlobalIPv6PrefixLen": 0}
    gateways = {subnet.subnet: subnet.gateway for subnet in network.subnets}
    for text in place.addresses:
        address, _, length = text.partition("/")
        gateway = gateways.get(str(ipaddress.ip_interface(text).network), "")
        if ":" in address:
            members["IPv6Gateway"] = gateway
            members |= {"GlobalIPv6Address": address, "GlobalIPv6PrefixLen": int(length)}
        else:
            members["Gateway"] = gateway
            members |= {"IPAddress": address, "IPPrefixLen": int(length)}
    return members


def task_endpoint_to_json(
    container: ContainerSummary, network: Network, place: ContainerPlace | None
) -> Json:
    """Convert the place of a task's container on a network; one that has exited has no address."""
    addresses = [text.partition("/")[0] for text in place.addresses] if place else []
    if place is None or container.state == "exited":
        place = ContainerPlace(
            container_id=container.id, name="", endpoint_id="", mac="", addresses=()
        )
    is_of_cluster = network.id not in PREDEFINED_NETWORKS
    chosen = {f"IPv{6 if ':' in address else 4}Address": address for address in addresses}
    return {
        "IPAMConfig": None if network.id == BRIDGE_NETWORK.id else chosen,
        **dict.fromkeys(("Links", "Aliases", "DriverOpts")),
        "GwPriority": 0,
        "DNSNames": [container.name, default_hostname(container.id)] if is_of_cluster else None,
        **endpoint_to_json(place, network),
    }


def predefined_endpoints(
    containers: Iterable[ContainerSummary], bridge: NodeBridge | None
) -> Iterator[tuple[ContainerID, str, Json]]:
    """Yield the places of tasks on `host`, `none` and `bridge`, each with the network's name.

    For a task, `bridge` is the node's NAT bridge, and it is there if it names no network.
    """
    places = {place.container_id: place for place in bridge.containers} if bridge else {}
    subnets = (SubnetConfig(subnet=bridge.subnet, gateway=bridge.gateway),) if bridge else ()
    for container in containers:
        if container.task_spec is None:
            continue
        targets = [asked.target for asked in container.task_spec.networks] or [BRIDGE_NETWORK.id]
        for network in filter(None, map(PREDEFINED_NETWORKS.get, targets)):
            place = places.get(container.id) if network is BRIDGE_NETWORK else None
            shown = msgspec.structs.replace(network, subnets=subnets)
            yield container.id, network.spec.name, task_endpoint_to_json(container, shown, place)


def membership_to_json(place: NetworkMembership, container_id: ContainerID) -> Json:
    """Convert a stand-alone container's place on a network to JSON."""
    address, _, length = place.address.partition("/")
    address6, _, length6 = place.address6.partition("/")
    return {
        "IPAMConfig": dict(place.wanted_addresses) or None,
        "Links": list(place.links) or None,
        "Aliases": list(place.aliases) or None,
        "DriverOpts": dict(place.options) or None,
        "GwPriority": place.gateway_priority,
        "DNSNames": list(place.names) or None,
        "MacAddress": place.mac,
        "NetworkID": place.network_id,
        "EndpointID": endpoint_id_of(container_id, NetworkID(place.network_id))
        if address or address6
        else "",
        "Gateway": place.gateway,
        "IPAddress": address,
        "IPPrefixLen": int(length or 0),
        "IPv6Gateway": place.gateway6,
        "GlobalIPv6Address": address6,
        "GlobalIPv6PrefixLen": int(length6 or 0),
    }


def _command_text(argv: Sequence[str]) -> str:
    """Write a command line as Docker does: only arguments with a space are quoted."""
    return " ".join(
        f"'{word}'" if index and " " in word else word for index, word in enumerate(argv)
    )


def ports_of(container: ContainerSummary, *, has_ipv6: bool = False) -> list[Json]:
    """Return the ports that the node publishes for this container alone.

    On a node that `has_ipv6`, a port without an address of its own answers at those, too.
    """
    everywhere = (ALL_ADDRESSES, ALL_ADDRESSES6) if has_ipv6 else (ALL_ADDRESSES,)
    return [
        {
            "IP": address,
            "PrivatePort": port.target_port,
            "PublicPort": port.published_port,
            "Type": port.protocol,
        }
        for port in container.ports
        for address in ([port.address] if _has_address(port) else everywhere)
    ]


def _unpublished(container: ContainerSummary) -> list[Json]:
    """Return the ports that a running container only exposes."""
    if container.spec is None or not container.spec.exposed_ports or not container.pid:
        return []
    published = {(port.target_port, port.protocol) for port in container.ports}
    return [
        {"PrivatePort": number, "Type": protocol}
        for number, protocol in exposed_ports_of(container.spec)
        if (number, protocol) not in published
    ]


def _has_address(port: PortConfig) -> TypeGuard[NodePort]:
    return isinstance(port, NodePort) and bool(port.address)


def mount_to_json(mount: Mount) -> Json:
    """Convert a mount to JSON; only the mount of a volume has a name."""
    members: Json = {
        "Type": mount.type,
        "Source": mount.source if mount.type == "bind" else "",
        "Destination": mount.target,
        "Mode": "",
        "RW": not mount.read_only,
        "Propagation": (mount.bind_propagation or "rprivate") if mount.type == "bind" else "",
    }
    if mount.type == "volume":
        members |= {"Name": mount.source, "Driver": mount.volume_driver.name or "local"}
    return members


def _status_text(container: ContainerSummary, now: float) -> str:
    up = f"Up {span_text(elapsed_seconds(container.started_at, now))}"
    code, age = container.exit_code or 0, span_text(elapsed_seconds(container.ended_at, now))
    texts: Mapping[StateWord, str] = {
        "created": "Created",
        "running": up + _HEALTH_TEXTS[container.health],
        "paused": f"{up} (Paused)",
        "restarting": f"Restarting ({code}) {age} ago",
        "removing": "Removal In Progress",
        "exited": f"Exited ({code}) {age} ago",
        "dead": "Dead",
    }
    return texts[container.state]


def span_text(seconds: int) -> str:
    """Write a duration for people, in one unit (`About a minute`, `3 hours`)."""
    for limit, unit_seconds, text in _SPANS:
        if limit is None or seconds < limit:
            count = seconds // unit_seconds
            return text if text[0].isupper() else f"{count} {text}{'' if count == 1 else 's'}"
    raise AssertionError("the last span has no limit")
