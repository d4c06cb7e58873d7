"""The network namespaces of standalone containers, with their routes and interface settings.

A namespace exists before its first interface and after its last, so a running container can move
between networks of any kind. Its file is in the directory of the tasks' and overlay networks'
namespaces, under a name that their owners ignore. Everything here blocks, and runs in a thread that
ends afterwards.
"""

from __future__ import annotations

import errno
import ipaddress
import socket
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

import msgspec

from overlay.bridges import devices
from overlay.gwbridge import links
from overlay.kernel import netns
from overlay.kernel import rtnetlink as rt
from overlay.kernel.netlink import NetlinkSocket
from proto.errors import InvalidError, reason_of
from proto.ids import ContainerID

_PREFIX = "c-"
_SYSCTL = Path("/proc/sys")
# The routing table for replies from published ports.
_REPLY_TABLE = 1000
_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}


class Gateway(msgspec.Struct, frozen=True):
    """A router, with the prefix length of its subnet, and the interface that leads to it."""

    interface: str
    address: rt.Interface


class InterfaceSettings(msgspec.Struct, frozen=True):
    """What a user has asked for on one interface.

    `sysctls` are pairs of a name with `IFNAME` in it and a value.
    """

    interface: str
    sysctls: tuple[tuple[str, str], ...] = ()
    link_local: tuple[rt.Interface, ...] = ()


class Routing(msgspec.Struct, frozen=True):
    """How packets leave a container.

    Attributes:
        gateways: those of the default routes, at most one for each address family.
        replies: the IPv4 address at which ports are published, and the gateway for replies from it.
            None if no other interface could lead to a client.
    """

    gateways: tuple[Gateway, ...] = ()
    replies: tuple[ipaddress.IPv4Address, Gateway] | None = None


def path_of(directory: Path, container_id: ContainerID) -> Path:
    """Return the file of a container's namespace."""
    return directory / f"{_PREFIX}{container_id}"


def ensure(path: Path, existing: str = "") -> dict[str, set[str]]:
    """Create a namespace, or keep one that exists; return its interfaces with their addresses.

    Args:
        path: its file.
        existing: another file of it, if the container runs or has user IDs of its own.

    Raises:
        OSError: the kernel refused, or the namespace is gone.
    """
    is_new = not existing and not netns.is_pinned(path)
    if netns.is_pinned(path) and (not existing or path.samefile(existing)):
        netns.enter_namespace(path)
    else:
        links.prepare_directory(path.parent)
        if path.exists():
            netns.unpin(path)
        if existing:
            netns.enter_namespace(Path(existing))
        else:
            netns.enter_new_namespace()
        netns.pin(path)
    with NetlinkSocket() as inside:
        host = devices.HostState({}, {}) if is_new else devices.observe(inside)
        found = {
            link.name: {str(address.ip) for address in host.addresses.get(link.index, ())}
            for link in host.links.values()
            if link.index != rt.LOOPBACK_INDEX
        }
        if not found:
            if links.has_ipv6():
                # IPv6 then begins only on the interfaces that get an address.
                (_SYSCTL / "net/ipv6/conf/default/disable_ipv6").write_text("1")
            inside.request(rt.bring_up(rt.LOOPBACK_INDEX))
    return found


def remove_others(directory: Path, live: Collection[ContainerID]) -> None:
    """Remove the namespaces of containers that do not run.

    Raises:
        OSError: a file cannot be removed.
    """
    for name in netns.pins_in(directory):
        if name.startswith(_PREFIX) and name.removeprefix(_PREFIX) not in live:
            netns.unpin(directory / name)


def configure(
    path: Path, routing: Routing, settings: Sequence[InterfaceSettings], *, is_new: bool
) -> None:
    """Set the routes of a container whose interfaces exist.

    Args:
        path: its namespace.
        routing: the routes.
        settings: those of the interfaces that were just created.
        is_new: whether it cannot have routes of an earlier call.

    Raises:
        InvalidError: the kernel does not have a sysctl, or rejects its value.
        OSError: the kernel refused.
    """
    netns.enter_namespace(path)
    with NetlinkSocket() as inside:
        indexes = {name: link.index for name, link in links.links_by_name(inside).items()}
        for wanted in settings:
            _apply(wanted, indexes[wanted.interface], inside)
        gateways = [
            gateway
            for gateway in routing.gateways
            if gateway.interface in indexes and _has_family(gateway)
        ]
        inside.request(
            *(rt.add_default_route(way.address.ip, indexes[way.interface]) for way in gateways)
        )
        unused = _FAMILIES.keys() - {gateway.address.version for gateway in gateways}
        removals = [
            rt.delete_default_route(_FAMILIES[version], index)
            for version in sorted(unused)
            for index in indexes.values()
        ]
        if not is_new:
            removals.append(rt.delete_source_rule(_REPLY_TABLE))
        for error in inside.attempt(removals):
            if error.errno not in {errno.ESRCH, errno.ENOENT, errno.EOPNOTSUPP}:
                raise error
        if routing.replies is not None:
            _route_replies(*routing.replies, indexes, inside)


def _has_family(gateway: Gateway) -> bool:
    """Tell whether an interface can use a gateway: its user may have turned IPv6 off."""
    if isinstance(gateway.address, ipaddress.IPv4Interface):
        return True
    setting = _SYSCTL / "net/ipv6/conf" / gateway.interface / "disable_ipv6"
    return setting.exists() and setting.read_text().strip() == "0"


def _route_replies(
    address: ipaddress.IPv4Address,
    gateway: Gateway,
    indexes: Mapping[str, int],
    inside: NetlinkSocket,
) -> None:
    """Have replies leave by the bridge; by another interface they would not be translated back."""
    index, subnet = indexes[gateway.interface], gateway.address.network
    assert isinstance(subnet, ipaddress.IPv4Network)
    inside.request(
        rt.add_table_route(subnet, index, _REPLY_TABLE),
        rt.add_default_route(gateway.address.ip, index, _REPLY_TABLE),
        rt.add_source_rule(address, _REPLY_TABLE),
    )


def _apply(settings: InterfaceSettings, index: int, inside: NetlinkSocket) -> None:
    addresses = devices.usable(settings.link_local)
    if any(isinstance(address, ipaddress.IPv6Interface) for address in addresses):
        links.allow_ipv6(settings.interface)
    for error in inside.attempt([rt.add_address(index, address) for address in addresses]):
        if error.errno != errno.EEXIST:
            raise error
    for name, value in settings.sysctls:
        parts = [settings.interface if part == "IFNAME" else part for part in name.split(".")]
        try:
            with _SYSCTL.joinpath(*parts).open("r+") as file:
                file.write(value)
        except OSError as error:
            raise InvalidError(
                f"cannot set the endpoint sysctl {name}={value}: {reason_of(error)}"
            ) from error
