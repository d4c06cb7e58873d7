"""Chooses the address that a node advertises. Pure: the machine's addresses are an argument.

Source of rules and sentences: moby daemon/cluster/listen_addr.go.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Sequence

import msgspec

from proto.errors import InvalidError
from proto.parsing.address import MANAGER_PORT, ip_of, join_port, split_port

LISTEN_DEFAULT = f"0.0.0.0:{MANAGER_PORT}"
# The NAT bridges of dockerd, Podman, libvirt, LXC, LXD and Incus.
_NAT_BRIDGE = re.compile(
    r"docker_gwbridge|br-[0-9a-f]{12}|(docker|podman|(vir|lxc|lxd|incus)br)\d+"
)


class InterfaceAddress(msgspec.Struct, frozen=True):
    """An address of this machine, without its prefix length, and the MTU of its link."""

    interface: str
    address: str
    mtu: int = 0


def resolve_listen(text: str, machine: Sequence[InterfaceAddress] = ()) -> str:
    """Choose where to listen; "" means every address, of both families.

    Raises:
        InvalidError: the text is not `IP[:port]` or `interface[:port]`.
    """
    if not text:
        return LISTEN_DEFAULT
    host, port = split_port(text, "listen address")
    host = _of_interface(host, machine) or host
    _checked_ip(host, "listen address")
    return join_port(host, port)


def resolve_data_path(text: str, machine: Sequence[InterfaceAddress]) -> str:
    """Choose the address for the traffic of containers; "" stands for the advertised one.

    Raises:
        InvalidError: the text is neither an address nor an interface.
    """
    if not text:
        return ""
    host = _of_interface(text, machine) or text.removeprefix("[").removesuffix("]")
    if _checked_ip(host, "data path address").is_unspecified:
        raise InvalidError("data path address must be a non-zero IP address or a network interface")
    return host


def resolve_advertise(text: str, listen: str, machine: Sequence[InterfaceAddress]) -> str:
    """Choose the address by which other nodes reach this one.

    Args:
        text: `IP[:port]`, `interface[:port]`, or "" to choose.
        listen: the checked listen address; a specific one there is advertised too.
        machine: this machine's addresses, loopback and link-local ones left out.

    Raises:
        InvalidError: the text names no address, or the machine has none or several to choose from.
    """
    listen_host, listen_port = split_port(listen, "listen address")
    if text:
        host, port = split_port(text, "advertise address", default=listen_port)
        of_interface = _of_interface(host, machine)
        if of_interface:
            return join_port(of_interface, port)
        if _checked_ip(host, "advertise address").is_unspecified:
            raise InvalidError(
                "advertise address must be a non-zero IP address or a network interface"
            )
        return join_port(host, port)
    if not _checked_ip(listen_host, "listen address").is_unspecified:
        return join_port(listen_host, listen_port)
    return join_port(_only_address(machine), listen_port)


def _of_interface(name: str, machine: Sequence[InterfaceAddress]) -> str:
    """Return the address of an interface, IPv4 first; "" if there is no such interface.

    Raises:
        InvalidError: it has more than one of the family, so that it is not clear which is meant.
    """
    addresses = [a.address for a in machine if a.interface == name]
    for family in ("IPv4", "IPv6"):
        found = [one for one in addresses if (":" in one) is (family == "IPv6")]
        if len(found) > 1:
            raise InvalidError(
                f"interface {name} has more than one {family} address ({' and '.join(found)}): "
                "specify an IP address instead"
            )
        if found:
            return found[0]
    return ""


def _only_address(machine: Sequence[InterfaceAddress]) -> str:
    candidates = [a for a in machine if ":" not in a.address]
    if all(_NAT_BRIDGE.fullmatch(a.interface) for a in candidates):
        # Other machines reach this one by IPv6, if at all.
        candidates = (
            [a for a in machine if not _NAT_BRIDGE.fullmatch(a.interface)]
            or candidates
            or list(machine)
        )
    # Both clients add: specify one with --advertise-addr.
    if not candidates:
        raise InvalidError("could not find the system's IP address")
    if len(candidates) > 1:
        listed = " and ".join(f"{a.address} on {a.interface}" for a in candidates[:2])
        kind = (
            "multiple addresses on different interfaces"
            if len({a.interface for a in candidates}) > 1
            else f"multiple addresses on interface {candidates[0].interface}"
        )
        raise InvalidError(
            f"could not choose an IP address to advertise since this system has {kind} ({listed})"
        )
    return candidates[0].address


def _checked_ip(host: str, what: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    address = ip_of(host)
    if address is None:
        raise InvalidError(
            f"{what} must be an IP address or a network interface (with optional port), "
            f"not {host!r}"
        )
    return address
