"""Tells whether this host has only IPv6, and which DNS answers are useless there.

Containers always have a private IPv4 address, so their programs prefer a server's IPv4 address, and
many try no other. Connecting a UDP socket only looks up the route; nothing is sent.
"""

from __future__ import annotations

import errno
import socket

from resolver import message

_REMEDY = "servers that have only IPv4 need NAT64 with a DNS64 name server, or a proxy"
# Only a default route leads to the addresses for documentation. Source: RFC 5737, RFC 3849.
_FAR_IPV4, _FAR_IPV6 = "198.51.100.1", "2001:db8:ffff::1"
_DISCARD_PORT = 9


def is_ipv6_only() -> bool:
    """Tell whether the host has a default route for IPv6, and none for IPv4."""
    return _look_up_route(_FAR_IPV4) == errno.ENETUNREACH and not _look_up_route(_FAR_IPV6)


def explain_ipv6_only() -> str:
    """Return the end of a message about a server that was not reached; "" if the host has IPv4."""
    return f"; this node has only IPv6, so {_REMEDY}" if is_ipv6_only() else ""


def is_unreachable(answer: bytes) -> bool:
    """Tell whether the host has only IPv6, and no route to any of an answer's IPv4 addresses."""
    if not is_ipv6_only():
        return False
    addresses = message.addresses_in(answer, message.A)[0]
    return bool(addresses) and all(
        _look_up_route(socket.inet_ntoa(address)) == errno.ENETUNREACH for address in addresses
    )


def _look_up_route(address: str) -> int | None:
    """Return the kernel's error number; 0 if it has a route."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            return probe.connect_ex((address, _DISCARD_PORT))
    except OSError as error:
        return error.errno
