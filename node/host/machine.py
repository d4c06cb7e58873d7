"""Reads the machine's properties at the start, for the node's description and `docker info`."""

from __future__ import annotations

import contextlib
import os
import platform
import re
import socket
from collections.abc import Awaitable, Callable, Iterable, Mapping
from pathlib import Path

import msgspec

from engine.interfaces.backend import NETWORK_DRIVERS, NodeInfo
from node.host.addresses import InterfaceAddress
from node.host.booting import read_boot, request_reboot
from overlay.gwbridge.ipam import reported_networks
from overlay.gwbridge.links import find_link, has_ipv6
from overlay.instance import is_node_link
from overlay.kernel import rtnetlink
from overlay.kernel.netlink import NetlinkSocket
from overlay.macvlan.devices import supported_drivers
from overlay.ports.listeners import LastingListeners
from overlay.wireguard.tunnel_config import TunnelReport
from proto.levels import FEATURE_LEVEL
from proto.objects import (
    LINK_MTU_MAX,
    LINK_MTU_MIN,
    LISTENERS_MAX,
    NODE_ADDRESSES_MAX,
    OCCUPIED_MAX,
    EngineDescription,
    GenericResource,
    Listener,
    NodeDescription,
    NodePort,
    Platform,
    Resources,
)
from proto.objects.reboots import Boot
from proto.parsing.address import split_port
from proto.system.machine import read_hostname
from proto.system.nesting import read_memory_bytes
from proto.version import built_from, swarm_version
from proto.world import external
from worker.volume.plugins import installed_plugins

_ROUTES_READ_MAX = 1_000
# Avoids temporary addresses, which expire. Source: RFC 5014; Linux, include/uapi/linux/in6.h.
_ADDRESS_PREFERENCES, _PREFER_PUBLIC = 72, 2


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """Properties that do not change while the daemon runs.

    `id` identifies the installation, `labels` are the engine's own, `generic` are the resources
    that a user has defined, and `tunnel_report` returns the
    present state of the encrypted tunnels. `occupied` returns the networks to
    which the machine has an address or a route at present, and `addresses` its own addresses.
    `listeners` returns the ports on which its programs listen. Without `read_boot` the node is
    never asked to reboot.
    """

    id: str
    hostname: str
    kernel: str
    architecture: str
    operating_system: str
    cpus: int
    memory_bytes: int
    version: str
    swap_bytes: int = 0
    os_version: str = ""
    commit: str = ""
    labels: Mapping[str, str] = {}
    generic: tuple[GenericResource, ...] = ()
    tunnel_report: Callable[[], TunnelReport] = TunnelReport
    occupied: Callable[[], tuple[str, ...]] = tuple
    addresses: Callable[[], tuple[InterfaceAddress, ...]] = tuple
    network_drivers: tuple[str, ...] = NETWORK_DRIVERS
    has_ipv6: bool = False
    listeners: Callable[[], tuple[Listener, ...]] = tuple
    read_boot: Callable[[], Boot | None] = lambda: None
    request_reboot: Callable[[], Awaitable[None]] = request_reboot


class RuntimeFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The container runtime of this node; `cgroup_version` is "1" or "2"."""

    name: str
    path: str
    cgroup_version: str
    apparmor_profile: str = ""
    backing_filesystem: str = ""


def _machine_id() -> str:
    """Return the ID of this installation; if it has none, an ID that lasts until the next boot.

    Source: machine-id(5).
    """
    for path in (Path("/etc/machine-id"), Path("/proc/sys/kernel/random/boot_id")):
        if path.exists() and (text := path.read_text().strip()):
            return text
    return read_hostname()


def _swap_bytes(meminfo: str) -> int:
    """Return the size of all swap areas from the text of /proc/meminfo."""
    found = re.search(r"^SwapTotal: +([0-9]+) kB$", meminfo, re.MULTILINE)
    return int(found[1]) * 1024 if found else 0


def read_machine() -> Machine:
    """Read the properties from the kernel and /etc/os-release."""
    names = platform.freedesktop_os_release() if Path("/etc/os-release").exists() else {}
    uname = os.uname()
    return Machine(
        id=_machine_id(),
        hostname=read_hostname(),
        kernel=uname.release,
        architecture=uname.machine,
        operating_system=names.get("PRETTY_NAME", "Linux"),
        os_version=names.get("VERSION_ID", ""),
        cpus=len(os.sched_getaffinity(0)),
        memory_bytes=read_memory_bytes(),
        swap_bytes=_swap_bytes(Path("/proc/meminfo").read_text()),
        version=swarm_version(),
        commit=built_from(),
        occupied=occupied_networks,
        listeners=LastingListeners(),
        addresses=own_addresses,
        network_drivers=tuple(sorted((*NETWORK_DRIVERS, *supported_drivers()))),
        has_ipv6=has_ipv6(),
        read_boot=read_boot,
    )


def with_container_ports(machine: Machine, published: Callable[[], Iterable[NodePort]]) -> Machine:
    """Count the ports of standalone containers among those that services do not get here.

    Such a port is kept from services on all addresses, whichever the container has. If there are
    too many to report, those of programs come first.
    """

    def listeners() -> tuple[Listener, ...]:
        programs = machine.listeners()
        ports = {(port.published_port, port.protocol) for port in published()}
        lowest = sorted(ports)[: LISTENERS_MAX - len(programs)]
        own = (Listener(protocol=kind, port=port, is_container=True) for port, kind in lowest)
        return (*programs, *own)

    return msgspec.structs.replace(machine, listeners=listeners)


def describe(machine: Machine, trouble: str = "", data_path: str = "") -> NodeDescription:
    """Describe the node to the managers, with its problems and its address for VXLAN packets."""
    tunnels, addresses = machine.tunnel_report(), machine.addresses()
    return NodeDescription(
        hostname=machine.hostname,
        platform=Platform(os="linux", architecture=machine.architecture),
        resources=Resources(
            nano_cpus=machine.cpus * 1_000_000_000,
            memory_bytes=machine.memory_bytes,
            swap_bytes=machine.swap_bytes,
            generic=machine.generic,
        ),
        engine=EngineDescription(
            version=machine.version,
            feature_level=FEATURE_LEVEL,
            labels=machine.labels,
            plugins=NodeInfo(
                network_drivers=machine.network_drivers,
                volume_drivers=("local", *installed_plugins()),
            ).plugins,
        ),
        trouble=trouble,
        data_path_address=data_path,
        tunnel_key=tunnels.key,
        tunnel_slot=tunnels.slot,
        spare_tunnel_key=tunnels.spare,
        is_tunnel_slow=tunnels.is_slow,
        clear_peers=tunnels.clear_peers,
        occupied=machine.occupied(),
        listeners=machine.listeners(),
        addresses=tuple(one.address for one in addresses),
        mtus=tuple(min(max(one.mtu, LINK_MTU_MIN), LINK_MTU_MAX) for one in addresses),
    )


def occupied_networks() -> tuple[str, ...]:
    """Return the networks to which this machine has an address or a route.

    Of a router's many routes only the first ones are read, as this is done every few seconds.
    """
    with NetlinkSocket() as route:
        found = [
            rtnetlink.parse_address(body).interface.network
            for body in route.dump(rtnetlink.list_addresses())
        ]
        some = route.dump_some(rtnetlink.list_routes(), _ROUTES_READ_MAX)
    found += [one.network for one in map(rtnetlink.parse_route, some) if one is not None]
    return tuple(map(str, reported_networks(found, OCCUPIED_MAX)))


def own_addresses() -> tuple[InterfaceAddress, ...]:
    """Return the addresses from which this machine may begin a connection to another one.

    Temporary ones of IPv6 are among them, since the kernel prefers those.
    """
    found = {one.address: one for one in machine_addresses(is_lasting=False)}
    return tuple(found.values())[:NODE_ADDRESSES_MAX]


@external
def machine_addresses(*, is_lasting: bool = True) -> list[InterfaceAddress]:
    """List the addresses that others may reach, without loopback, link-local and bridges.

    Args:
        is_lasting: whether to leave out the temporary ones.
    """
    with NetlinkSocket() as route:
        found = [rtnetlink.parse_address(body) for body in route.dump(rtnetlink.list_addresses())]
        found6 = [
            rtnetlink.parse_address6(body) for body in route.dump(rtnetlink.list_addresses6())
        ]
        both: list[rtnetlink.Address | rtnetlink.Address6] = [*found]
        both += [address for address in found6 if address.is_lasting or not is_lasting]
        both = [a for a in both if not (a.interface.ip.is_loopback or a.interface.ip.is_link_local)]
        links = [find_link(route, index) for index in {address.index for address in both}]
    outer = {
        link.index: link
        for link in filter(None, links)
        if not is_node_link(link.name) and link.group != rtnetlink.BRIDGE_GROUP
    }
    return [
        InterfaceAddress(
            outer[address.index].name, str(address.interface.ip), outer[address.index].mtu
        )
        for address in both
        if address.index in outer
    ]


@external
def address_towards(remote: str) -> str:
    """Return this machine's address on the way to `host:port`; "" if there is no way.

    The kernel's routes decide; nothing is sent.
    """
    host, port = split_port(remote, "remote address")
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    except OSError:
        return ""
    for family, kind, protocol, _, address in found:
        # A name may also have addresses of a family that this machine lacks.
        with contextlib.suppress(OSError), socket.socket(family, kind, protocol) as probe:
            if family == socket.AF_INET6:
                probe.setsockopt(socket.IPPROTO_IPV6, _ADDRESS_PREFERENCES, _PREFER_PUBLIC)
            probe.connect(address)
            return str(probe.getsockname()[0])
    return ""
