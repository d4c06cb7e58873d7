"""Computes the `ReachPolicy` for the nodes. Pure. Only a cluster with users loads this."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator

from manager.proxy.reach import proxy_state
from manager.store.services.retiring import list_reachable
from manager.store.tables import View
from nodeport.access.validation import node_address
from proto.networking.networks import mesh_network
from proto.networking.reach import NODES, ReachPolicy
from proto.objects import ALL_ADDRESSES, ALL_ADDRESSES6, Node, PortMode, ProxySettings

_Port = tuple[str, int]


def build_policy(view: View) -> ReachPolicy:
    """Return the policy of a state."""
    proxy = next(iter(view.table(ProxySettings)), None)
    proxy_ports = () if proxy is None else tuple(filter(None, (proxy.http_port, proxy.https_port)))
    of_proxy = {("tcp", port) for port in proxy_ports}
    published = {*_list_published(view), *of_proxy}
    addresses, programs, without_proxy = set[str](), set[tuple[str, str, int]](), []
    for node in view.nodes:
        own = _list_addresses(node)
        addresses |= own
        closed = published
        if proxy and proxy.selects(node.spec.labels) and proxy_state(proxy, node)[0] != "failed":
            closed = published - of_proxy
        elif proxy:
            without_proxy.append(node.id)
        programs.update(_list_programs(node, own, closed))
    return ReachPolicy(
        allowed=_list_allowed(view),
        addresses=_collapse(addresses),
        mesh=str(mesh_network(view.require_cluster().data_path_port)),
        ports=_join_ports(published),
        programs=tuple(sorted(programs)),
        proxy_ports=proxy_ports,
        without_proxy=tuple(sorted(without_proxy)),
    )


def _list_allowed(view: View) -> dict[str, tuple[str, ...]]:
    """Add what services have kept, and give a command of `swarm run` what its service has."""
    cluster = view.require_cluster()
    allowed = dict(cluster.spec.reach)
    for service_id in cluster.unfenced_services:
        if any(
            row.spec.task.ownership for row in view.spec_versions.find("service_id", service_id)
        ):
            allowed[service_id] = (*allowed.get(service_id, ()), NODES)
    allowed |= {row.id: allowed[row.run_of] for row in view.services if row.run_of in allowed}
    return dict(sorted(allowed.items()))


def _list_published(view: View) -> Iterator[_Port]:
    for service in list_reachable(view):
        ports = service.endpoint.ports
        if any(port.publish_mode is PortMode.HOST and not port.published_port for port in ports):
            tasks = view.tasks.find("service_id", service.id)
            ports += tuple(port for task in tasks for port in task.status.host_ports)
        yield from ((port.protocol, port.published_port) for port in ports if port.published_port)
    for node in view.nodes:
        listeners = node.description.listeners
        yield from ((row.protocol, row.port) for row in listeners if row.is_container)


def _list_addresses(node: Node) -> set[str]:
    texts = (node.status.addr, node.data_path_address, *node.description.addresses)
    return {node_address(text, "").partition("%")[0] for text in texts} - {""}


def _list_programs(
    node: Node, addresses: set[str], ports: set[_Port]
) -> Iterator[tuple[str, str, int]]:
    """Yield where programs answer on published ports. Else publishing a port would open them."""
    for row in node.description.listeners:
        if not row.is_container and (row.protocol, row.port) in ports:
            for address in addresses:
                if row.address in {
                    "",
                    address,
                    ALL_ADDRESSES6 if ":" in address else ALL_ADDRESSES,
                }:
                    yield address, row.protocol, row.port


def _collapse(addresses: set[str]) -> tuple[str, ...]:
    ipv4 = (ipaddress.IPv4Network(text) for text in addresses if ":" not in text)
    ipv6 = (ipaddress.IPv6Network(text) for text in addresses if ":" in text)
    return tuple(
        map(str, (*ipaddress.collapse_addresses(ipv4), *ipaddress.collapse_addresses(ipv6)))
    )


def _join_ports(ports: Iterable[_Port]) -> tuple[tuple[str, int, int], ...]:
    runs: list[tuple[str, int, int]] = []
    for protocol, port in sorted(ports):
        is_next = bool(runs) and runs[-1][::2] == (protocol, port - 1)
        runs.append((protocol, runs.pop()[1] if is_next else port, port))
    return tuple(runs)
