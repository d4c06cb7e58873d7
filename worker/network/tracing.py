"""Follows a TCP connection from a container's point of view, for `swarm trace`.

It asks the container's own name server, reads the rules for services in the container's network
namespace, and tries connections and pings there. It draws no conclusions: `manager.doctor` does.
"""

from __future__ import annotations

import ipaddress
import struct
from collections.abc import Callable, Iterable
from pathlib import Path

from overlay.api import Outlook
from overlay.connectivity.tracing import connect_all, mtu_to, ping_all
from overlay.kernel import netns
from overlay.kernel.nft import NftError
from overlay.vxlan import segment
from overlay.vxlan.drift import of_services
from proto.errors import RuntimeFailedError, reason_of
from proto.ids import ContainerID
from proto.networking.examination import (
    ListenersExamination,
    Lookup,
    ProgramPort,
    ProgramPorts,
    TracedContainer,
    TraceExamination,
    TraceReport,
)
from proto.networking.networks import OverlayNetwork
from resolver.asking import look_up
from resolver.rules import ADDRESS as NAME_SERVER

CONTAINERS_MAX = 20
"""How many of the containers behind a name are tried."""

LISTENERS_MAX = 20

_LISTENING = "0A"


async def trace(examination: TraceExamination, outlook: Outlook) -> TraceReport:
    """Follow a connection from a container.

    Args:
        examination: whereto.
        outlook: what the container is to see of its networks.

    Raises:
        RuntimeFailedError: the container is gone, or the kernel refused.
    """
    return await _inside(examination.container_id, lambda: _trace(examination, outlook))


async def listeners(examination: ListenersExamination, outlook: Outlook) -> ProgramPorts:
    """Tell where programs in a container listen; raises the same as `trace`."""

    def read() -> ProgramPorts:
        netns.enter_namespace(Path(outlook.netns_path))
        tables = [Path("/proc/thread-self/net", name).read_text() for name in ("tcp", "tcp6")]
        found = {one for table in tables for one in listeners_in(table)}
        return ProgramPorts(tuple(sorted(found))[:LISTENERS_MAX])

    return await _inside(examination.container_id, read)


async def _inside[T](container_id: ContainerID, work: Callable[[], T]) -> T:
    """Do something in a thread that may stay in a container's network namespace."""
    try:
        return await netns.in_new_thread(work)
    except (OSError, NftError) as error:
        reason = reason_of(error)
        raise RuntimeFailedError(
            f"cannot inspect the network of container {container_id[:12]}: {reason}"
        ) from error


def _trace(examination: TraceExamination, outlook: Outlook) -> TraceReport:
    namespace = Path(outlook.netns_path)
    netns.enter_namespace(namespace)
    lookup: Lookup = "address"
    addresses: tuple[str, ...] = (examination.host,)
    if not _is_address(examination.host):
        lookup, addresses = look_up(examination.host)
    if not addresses:
        return TraceReport(lookup=lookup)
    network = network_of(addresses[0], outlook.networks)
    if network is None:
        connection = connect_all(addresses[:1], examination.port)[addresses[0]]
        return TraceReport(lookup=lookup, addresses=addresses, connection=connection)
    present = segment.observe_services(outlook.netns_path)
    wanted = outlook.services.get(network.id, {})
    services = {one: (present or {})[one] for one in addresses if one in (present or {})}
    behind = containers_behind(addresses, services)
    connections = connect_all(dict.fromkeys((addresses[0], *behind)), examination.port)
    mtu = mtu_to(addresses[0])
    answered, answered_full = ping_all(namespace, behind, f"swarm trace {examination.id}", mtu)
    found = of_services(examination.container_id, network, present, wanted)
    return TraceReport(
        lookup=lookup,
        addresses=addresses,
        connection=connections[addresses[0]],
        network_id=network.id,
        services=services,
        differences=tuple(one for one in found if one.subject in {"", *addresses}),
        containers=tuple(
            TracedContainer(
                address=address,
                connection=connections[address],
                has_answered=address in answered,
                has_answered_full=address in answered_full,
            )
            for address in behind
        ),
        mtu=mtu,
    )


def listeners_in(table: str) -> list[ProgramPort]:
    """Read the ports on which programs listen from /proc/net/tcp or tcp6, without our resolver's.

    Addresses are there as numbers of 32 bits in the machine's byte order.
    Source: linux Documentation/networking/proc_net_tcp.rst
    """
    found = []
    for line in table.splitlines()[1:]:
        _, local, _, state, *_ = line.split()
        address, _, port = local.partition(":")
        words = [int(address[at : at + 8], 16) for at in range(0, len(address), 8)]
        text = str(ipaddress.ip_address(struct.pack(f"={len(words)}I", *words)))
        if state == _LISTENING and text != NAME_SERVER:
            found.append(ProgramPort(int(port, 16), text))
    return found


def containers_behind(
    addresses: Iterable[str], services: dict[str, tuple[str, ...]]
) -> tuple[str, ...]:
    """Return the addresses of the containers that some addresses lead to, of one IP version."""
    all_of_them = [one for address in addresses for one in services.get(address, (address,))]
    versions = {one: ipaddress.ip_address(one).version for one in all_of_them}
    least = min(versions.values(), default=0)
    return tuple(one for one in versions if versions[one] == least)[:CONTAINERS_MAX]


def network_of(address: str, networks: Iterable[OverlayNetwork]) -> OverlayNetwork | None:
    """Return the network that an address belongs to, if it is one of these."""
    one = ipaddress.ip_address(address)
    for network in networks:
        if any(one in ipaddress.ip_network(subnet.cidr) for subnet in network.subnets):
            return network
    return None


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
