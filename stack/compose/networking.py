"""Decides the networks, DNS names and published ports of Compose's services. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from proto.services.choices import PUBLISH_ADDRESS
from proto.services.portaddresses import ADDRESSES_LABEL, format_addresses
from stack.schema.dependencies import Services
from stack.schema.used_names import DEFAULT_NETWORK

MODE_NETWORKS: Mapping[str, dict[str, Any]] = {
    "mode-host": {"external": True, "name": "host"},
    "mode-none": {"external": True, "name": "none"},
    "mode-bridge": {},
}
"""The networks that stand for the values of `network_mode`."""
_ANY_ADDRESS = frozenset({"", "0.0.0.0", "::"})  # noqa: S104 -- only compared
_LOOPBACK = "127.0.0.1"
_DEFAULT_ADDRESS = "com.docker.network.bridge.host_binding_ipv4"


def list_networks(service: Mapping[str, Any]) -> dict[str, Any]:
    """Return a service's attachments, by network."""
    mode = f"mode-{service.get('network_mode')}".replace("-default", "-bridge")
    if mode in MODE_NETWORKS:
        return {mode: None}
    return service.get("networks") or {DEFAULT_NETWORK: None}


def _list_links(services: Services) -> Iterator[tuple[str, str, str, str]]:
    """Yield the service, the linked one, its alias, and a network that both are on."""
    for name, service in services.items():
        for other, _, alias in (link.partition(":") for link in service.get("links", ())):
            if alias and other in services:
                common = list_networks(service).keys() & list_networks(services[other]).keys()
                yield from ((name, other, alias, network) for network in sorted(common))


def find_link_conflicts(services: Services) -> Iterator[tuple[str, str]]:
    """Yield each service with an alias in `links` that already means another, and the problem."""
    owners = {(net, name): name for name in services for net in list_networks(services[name])}
    for name, other, alias, network in _list_links(services):
        if (owner := owners.setdefault((network, alias), other)) != other:
            problem = f"calls {other} {alias}, which on the network {network} is also {owner}"
            yield name, f"{problem}: choose another alias"


def attach_with_aliases(stack: str, services: Services) -> dict[str, dict[str, Any]]:
    """Return the attachments of each service, with the names that Compose gives its container."""
    linked: dict[tuple[str, str], list[str]] = {}
    for _, other, alias, network in _list_links(services):
        linked.setdefault((other, network), []).append(alias)
    found: dict[str, dict[str, Any]] = {name: {} for name in services}
    for name, service in services.items():
        own = {service.get("container_name", f"{stack}-{name}-1")}
        if "{{" not in (hostname := service.get("hostname", name)):
            own.add(hostname)
        for network, given in list_networks(service).items():
            attachment = given or {}
            aliases = own.union(attachment.get("aliases", ()), linked.get((name, network), ()))
            found[name][network] = attachment | {"aliases": sorted(aliases - {name})}
    return found


def list_ports(service: Mapping[str, Any], networks: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the ports that are published, without IPv6 twins; `host_ip` is "" for any address."""
    if service.get("network_mode") in {"host", "none"}:
        return []
    options = (networks.get(name, {}).get("driver_opts", {}) for name in list_networks(service))
    default = next((found[_DEFAULT_ADDRESS] for found in options if _DEFAULT_ADDRESS in found), "")
    ports = [{"host_ip": default} | port for port in service.get("ports", ())]
    ipv4 = {_identify(port) for port in ports if ":" not in port["host_ip"]}
    return [
        port | {"host_ip": ""} if port["host_ip"] in _ANY_ADDRESS else port
        for port in ports
        if ":" not in port["host_ip"] or _identify(port) not in ipv4
    ]


def _identify(port: Mapping[str, Any]) -> tuple[object, ...]:
    return port.get("published"), port.get("target"), port.get("protocol", "tcp")


def find_port_problem(service: Mapping[str, Any], networks: Mapping[str, Any]) -> str:
    """Return why a port would be open on more addresses than the file says; "" if none would."""
    addresses = sorted({port["host_ip"] for port in list_ports(service, networks)})
    for address in filter(None, addresses):
        if not PUBLISH_ADDRESS.of({PUBLISH_ADDRESS.label: address}):
            return f"has the address {address!r}: use an IPv4 address, such as 127.0.0.1"
    others = _list_others(list_ports(service, networks))
    numbers = [
        (port.get("protocol", "tcp"), port["published"]) for port in others if port.get("published")
    ]
    if len(numbers) < len(others) or any(port.get("mode") == "host" for port in others):
        return (
            "are published on several addresses, so each that is not on 127.0.0.1 needs a number, "
            "and cannot have the mode host"
        )
    owners: dict[tuple[str, object], str] = {}
    for port in (port for port in list_ports(service, networks) if port.get("published")):
        key = port.get("protocol", "tcp"), port["published"]
        if owners.setdefault(key, port["host_ip"]) != port["host_ip"]:
            return f"have {port['published']} on two addresses: keep one of them"
    return ""


def _list_others(ports: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the ports that are not on the loopback address, if they have several addresses."""
    has_several = len({port["host_ip"] for port in ports}) > 1
    return [port for port in ports if has_several and port["host_ip"] != _LOOPBACK]


def label_addresses(ports: list[dict[str, Any]]) -> dict[str, str]:
    """Return the service's labels for the result of `list_ports`, if it has several addresses."""
    others = {
        (port.get("protocol", "tcp").lower(), int(port["published"])): port["host_ip"]
        for port in _list_others(ports)
        if port.get("published")
    }
    return (
        {PUBLISH_ADDRESS.label: _LOOPBACK, ADDRESSES_LABEL: format_addresses(others)}
        if others
        else {}
    )
