"""Allocates the numbers of published ports, so that no two services have the same. Pure.

A service's ports are in `endpoint.ports`. A port of mode host for which the user chose no number
has none there, because each node chooses one for each of its tasks.

A published port takes all connections to it on every node, from the node's own programs as well. So
the ports by which nodes reach each other are refused: without them there would be no cluster left
in which to remove the service.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from manager.store import View
from manager.store.tables import MANY_PORTS
from proto.errors import PortTakenError, PreconditionError, ResourceExhaustedError
from proto.ids import ServiceID
from proto.networking.networks import tunnel_ports
from proto.networking.ports import with_allocated_numbers
from proto.objects import DATA_PATH_PORT, EndpointSpec, PortConfig, PortMode, ProxySettings, Service
from proto.parsing.address import split_port

# Source: swarmkit manager/allocator (dynamicPortStart, dynamicPortEnd).
DYNAMIC_PORT_MIN = 30_000
DYNAMIC_PORT_MAX = 32_767

_Key = tuple[str, int]


def allocate_ports(
    view: View, service_id: ServiceID, spec: EndpointSpec | None, old: tuple[PortConfig, ...] = ()
) -> tuple[PortConfig, ...]:
    """Return the service's published ports with their numbers, in the spec's order.

    A port for which the user chose no number keeps the one that it has, or gets the lowest free
    one.

    Args:
        view: the state of the cluster.
        service_id: the service's ID; the ports that it has itself do not count as taken.
        spec: the service's spec of ports.
        old: the ports that the service has until now.

    Raises:
        PreconditionError: another service has published one of the ports; the message is Docker's.
        ResourceExhaustedError: no number is free.
    """
    wanted = spec.ports if spec is not None else ()
    if not wanted:
        return ()
    reserved = _needed_ports(view)
    needed = reserved | _proxy_ports(view)
    owners = _Owners(view, service_id, len(wanted))
    proxies = list(view.table(ProxySettings))
    for port in wanted:
        key = (port.protocol, port.published_port)
        is_beside = any(_fits_beside(row, port.publish_mode) for row in proxies)
        if purpose := (reserved if is_beside else needed).get(key):
            raise PortTakenError(
                f"port {port.published_port}/{port.protocol} is {purpose}: publish a different port"
            )
        for owner, mode in owners.of(key):
            _check_shared(view, port, owner, mode)
    if all(port.published_port for port in wanted):
        return wanted
    dynamic = [port for port in old if _is_dynamic(port)]
    ports = list(with_allocated_numbers(wanted, dynamic))
    taken: set[_Key] = {(port.protocol, port.published_port) for port in ports} | needed.keys()
    lowest: dict[str, int] = {}
    for position, port in enumerate(ports):
        if not port.published_port and port.publish_mode is PortMode.INGRESS:
            number = _lowest_free(owners, port, taken, lowest.get(port.protocol, DYNAMIC_PORT_MIN))
            lowest[port.protocol] = number + 1
            ports[position] = msgspec.structs.replace(port, published_port=number)
    return tuple(ports)


def find_taken_ports(
    view: View, service_id: ServiceID, ports: tuple[PortConfig, ...]
) -> set[PortConfig]:
    """Return those of some ports that other services publish."""
    owners = _Owners(view, service_id, len(ports))
    return {port for port in ports if owners.of((port.protocol, port.published_port))}


def _needed_ports(view: View) -> dict[_Key, str]:
    """Return the ports by which the cluster's nodes reach each other, each with its purpose."""
    data_path_port = DATA_PATH_PORT if view.cluster is None else view.cluster.data_path_port
    found: dict[_Key, str] = {}
    for number in (data_path_port, *tunnel_ports(data_path_port)):
        found["udp", number] = "reserved for overlay network traffic"
    for node in view.nodes:
        if node.manager_status is not None and node.manager_status.addr:
            _, port = split_port(node.manager_status.addr, "address")
            for number in (port, port + 1):  # The second one is for other nodes only.
                found["tcp", number] = "reserved for the swarm managers"
    if view.web_settings is not None:
        found["tcp", view.web_settings.port] = "reserved for the managers' HTTPS port"
    return found


def _proxy_ports(view: View) -> dict[_Key, str]:
    return {
        ("tcp", number): "in use by the cluster's HTTPS proxy (route the service with --route)"
        for settings in view.table(ProxySettings)
        for number in (settings.http_port, settings.https_port)
    }


def _fits_beside(settings: ProxySettings, mode: PortMode) -> bool:
    """Tell whether a service may publish the proxy's ports, on the nodes that run no proxy."""
    return bool(settings.node_label) and mode is PortMode.HOST


def check_proxy_ports(view: View, settings: ProxySettings) -> None:
    """Reject ports for the proxy that the cluster needs, or that a service could not keep.

    Raises:
        PreconditionError: one is such a port.
    """
    needed, owners = _needed_ports(view), _Owners(view, ServiceID(""), 1)
    for flag, number in (
        ("--http-port", settings.http_port),
        ("--https-port", settings.https_port),
    ):
        remedy = f"give the proxy another port with {flag}"
        if purpose := needed.get(("tcp", number)):
            raise PreconditionError(f"port {number}/tcp is {purpose}: {remedy}")
        for owner, mode in owners.of(("tcp", number)):
            if not _fits_beside(settings, mode):
                apart = ", or other nodes with --node-label" if mode is PortMode.HOST else ""
                raise PreconditionError(
                    f"port {number}/tcp is published by service {owner.spec.name}: remove the port "
                    f"from it, or {remedy}{apart}"
                )


def check_port_unused(view: View, number: int) -> None:
    """Reject a TCP port for the managers that the cluster needs, or that a service publishes.

    Raises:
        PreconditionError: it is such a port.
    """
    key = ("tcp", number)
    if purpose := _needed_ports(view).get(key):
        raise PreconditionError(f"port {number}/tcp is {purpose}: choose another port")
    if key in _proxy_ports(view):
        raise PreconditionError(
            f"port {number}/tcp is in use by the cluster's HTTPS proxy: choose another port"
        )
    for owner, _ in _Owners(view, ServiceID(""), 1).of(key):
        raise PreconditionError(
            f"port {number}/tcp is published by service {owner.spec.name}: choose another port"
        )


def _is_dynamic(port: PortConfig) -> bool:
    """Tell whether a port's number may have been allocated here, and not chosen by the user."""
    return DYNAMIC_PORT_MIN <= port.published_port <= DYNAMIC_PORT_MAX


def _lowest_free(owners: _Owners, port: PortConfig, taken: set[_Key], start: int) -> int:
    for number in range(start, DYNAMIC_PORT_MAX + 1):
        key = (port.protocol, number)
        if key not in taken and not owners.of(key):
            return number
    raise ResourceExhaustedError(
        f"no free port from {DYNAMIC_PORT_MIN} to {DYNAMIC_PORT_MAX} for target port "
        f"{port.target_port}/{port.protocol}; specify a published port, or remove a service"
    )


class _Owners:
    """Finds the other services that have published a port, for `count` ports of one service."""

    def __init__(self, view: View, service_id: ServiceID, count: int) -> None:
        self._view = view
        self._service_id = service_id
        # Reading all services is cheaper than a lookup in the index for each of very many ports.
        self._has_all = count > len(view.services)
        listed = (
            view.services if self._has_all else view.services.find("published_port", MANY_PORTS)
        )
        self._read = self._by_port(listed if count else ())

    def of(self, key: _Key) -> list[tuple[Service, PortMode]]:
        """Return the services with a port, each with its mode there."""
        found = self._read.get(key, [])
        if self._has_all:
            return found
        return found + self._by_port(self._view.services.find("published_port", key)).get(key, [])

    def _by_port(self, services: Iterable[Service]) -> dict[_Key, list[tuple[Service, PortMode]]]:
        found: dict[_Key, list[tuple[Service, PortMode]]] = {}
        for service in sorted(services, key=lambda row: row.id):
            for port in service.endpoint.ports if service.id != self._service_id else ():
                if port.published_port:
                    key = (port.protocol, port.published_port)
                    found.setdefault(key, []).append((service, port.publish_mode))
        return found


def _check_shared(view: View, port: PortConfig, owner: Service, mode: PortMode) -> None:
    """Refuse a port that another service has published, unless both ports are of mode host.

    Two services may have the same host port, because the scheduler keeps their tasks on different
    nodes.
    """
    if PortMode.INGRESS in {mode, port.publish_mode}:
        kind = "an ingress port" if mode is PortMode.INGRESS else "a host-published port"
        who = (
            f"service '{owner.spec.name}' ({owner.id})" if view.shows(owner) else "another service"
        )
        raise PortTakenError(f"port '{port.published_port}' is already in use by {who} as {kind}")
