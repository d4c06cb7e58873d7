"""Reads and writes network addresses of the form `host:port`. Pure.

A host is an IP address, a name or, where an option takes one, a network interface. An IPv6 address
stands in brackets when a port follows (`[fd00::7]:2377`) and may without one; a link-local one has
its zone behind a percent sign (`fe80::7%eth0`).
"""

from __future__ import annotations

import ipaddress
import re

from proto.errors import InvalidError
from proto.text import quoted

PORT_MAX = 65_535
MANAGER_PORT = 2377
"""Where managers listen unless they are told otherwise."""

METADATA_ADDRESSES = ("fd00:ec2::254", "fd20:ce::254", "100.100.100.200")
"""Where clouds serve a machine's credentials, besides link-local addresses. Source: the manuals of
Amazon EC2, Google Compute Engine and Alibaba Cloud."""

HOSTNAME_CHARACTERS_MAX = 253
"""The longest name of a host. Source: RFC 1035 sec. 2.3.4, without the length bytes."""

# An address with a port cannot be longer than this.
_CHARACTERS_MAX = 300
_HOST = re.compile(r"[^\s\[\]]+")
_PORT = re.compile(r"[0-9]{1,5}")
# Python accepts a zone of any length, but the kernel's names of network interfaces are short.
_ZONE = re.compile(r"[0-9A-Za-z_.-]{0,15}")


def split_port(
    text: str, what: str, *, default: int | None = MANAGER_PORT, port_min: int = 1
) -> tuple[str, int]:
    """Split `host:port`; the host comes without brackets.

    Args:
        text: the address, as a user, a configuration file or another node wrote it.
        what: what the address is for; errors begin with it ("listen address").
        default: the port if the text has none; None where it must have one.
        port_min: 0 where the kernel may choose.

    Raises:
        InvalidError: the host is missing, an IPv6 address lacks its brackets, or the port is
            missing or not a number in the allowed range.
    """
    host, colon, port = text.rpartition(":")
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        is_ipv6 = ":" in host and ip_of(host) is not None
        if not bracket or not is_ipv6 or (rest and not rest.startswith(":")):
            raise InvalidError(f"{what} {quoted(text)} must be of the form [IP]:port")
        colon, port = rest[:1], rest[1:]
    elif not colon or ":" in host:
        host, colon, port = text, "", ""
        if ":" in host and ip_of(host) is None:
            raise InvalidError(
                f"{what} {quoted(text)} has more than one colon and is not an IPv6 address: use "
                "HOST[:PORT], and IPv6 with a port as [IP]:PORT"
            )
    if not host:
        raise InvalidError(f"{what} {quoted(text)} has no host")
    if len(text) > _CHARACTERS_MAX or not host.isprintable() or not _HOST.fullmatch(host):
        raise InvalidError(f"{what} {quoted(text)} has no valid host")
    if not colon and default is not None:
        return host, default
    if not colon:
        raise InvalidError(f"{what} {quoted(text)} has no port")
    if not _PORT.fullmatch(port) or not port_min <= int(port) <= PORT_MAX:
        raise InvalidError(f"{what} {quoted(text)}: {quoted(port)} is not a port (1-{PORT_MAX})")
    return host, int(port)


def join_port(host: str, port: int) -> str:
    """Write a host and a port as one text; an IPv6 address is put into brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def ip_of(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return a host as an IP address; None if it is a name or anything else.

    An IPv4 address written as IPv6 (`::ffff:10.0.0.7`), as a socket for both families tells
    it, is returned as the IPv4 address that it is.
    """
    number, _, zone = host.partition("%")
    if len(number) > _CHARACTERS_MAX or not _ZONE.fullmatch(zone):
        return None
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def node_port_address(api_address: str) -> str:
    """Return the address of the node port: that of the API with the next port."""
    host, port = split_port(api_address, "address")
    return join_port(host, port + 1)


def api_port_address(node_port: str) -> str:
    """Return the address of a manager's API, given that of its node port."""
    host, port = split_port(node_port, "address")
    return join_port(host, port - 1)
