"""Lists the ports on which programs of the node listen, by the kernel's socket diagnostics.

Blocking; it sees the network namespace of the calling thread. No socket is bound to find out, so a
program that starts at the same moment is never disturbed. Source: sock_diag(7).
"""

from __future__ import annotations

import errno
import ipaddress
import socket
import struct
from collections.abc import Iterable
from pathlib import Path

import structlog

from overlay.gwbridge.links import has_ipv6
from overlay.gwbridge.rules import NAME_SERVERS
from overlay.kernel import rtnetlink as rt
from overlay.kernel.netlink import NetlinkError, NetlinkSocket
from proto.errors import reason_of
from proto.objects import ALL_ADDRESSES6, LISTENERS_MAX, Listener

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

PROTOCOLS = ("tcp", "udp", "sctp")

_NETLINK_SOCK_DIAG, _BY_FAMILY = 4, 20
_LISTENING, _UNCONNECTED = 1 << 10, 1 << 7
_KINDS = {
    "tcp": (socket.IPPROTO_TCP, _LISTENING),
    "udp": (socket.IPPROTO_UDP, _UNCONNECTED),
    "sctp": (socket.IPPROTO_SCTP, _LISTENING),
}
_REQUEST = struct.Struct("=BBBxI48x")
_SOCKET = struct.Struct(">B3xH2x16s48x")
_IS_IPV6_ONLY, _MARK = 11, 15
_RELAY_MARK = 0x4C000000
_EPHEMERAL = Path("/proc/sys/net/ipv4/ip_local_port_range")
# Asking for SCTP's sockets would load its module.
_SCTP = Path("/proc/sys/net/sctp")


def mark_as_relay(listener: socket.socket) -> None:
    """Keep a socket that relays published ports from counting as a program of the node."""
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, _RELAY_MARK)


def listeners(protocols: Iterable[str] = PROTOCOLS) -> frozenset[Listener]:
    """Return where programs listen, except at addresses where no port is ever published.

    A kernel without diagnostics for a protocol shows none of its sockets.

    Raises:
        OSError: the kernel refused.
    """
    families = (socket.AF_INET, socket.AF_INET6) if has_ipv6() else (socket.AF_INET,)
    found: set[Listener | None] = set()
    with NetlinkSocket(_NETLINK_SOCK_DIAG) as diagnostics:
        for protocol in protocols:
            number, states = _KINDS[protocol]
            for family in families if protocol != "sctp" or _SCTP.exists() else ():
                body = _REQUEST.pack(family, number, 0, states)
                try:
                    sockets = diagnostics.dump(rt.Message(_BY_FAMILY, rt.NLM_F_DUMP, body))
                except NetlinkError as error:
                    if error.errno != errno.ENOENT:
                        raise
                else:
                    found.update(_parse(protocol, body) for body in sockets)
    return frozenset(listener for listener in found if listener is not None)


def may_be_clients(found: Iterable[Listener]) -> frozenset[Listener]:
    """Return the UDP sockets on ports that the kernel hands out; most last only for one query."""
    low, high = map(int, _EPHEMERAL.read_text().split())
    return frozenset(
        listener
        for listener in found
        if listener.protocol == "udp" and low <= listener.port <= high
    )


class LastingListeners:
    """Lists the ports of programs for the managers, who store each change."""

    def __init__(self) -> None:
        """Begin without having seen any."""
        self._clients: frozenset[Listener] = frozenset()

    def __call__(self) -> tuple[Listener, ...]:
        """Return the lowest ports; one that may be a client's only if the last call saw it too."""
        try:
            found = listeners()
        except OSError as error:
            log.debug("listeners_not_read", reason=reason_of(error))
            return ()  # The rest of the node's description matters more.
        former, self._clients = self._clients, may_be_clients(found)
        lasting = found - (self._clients - former)
        return tuple(sorted(lasting, key=lambda entry: (entry.port, entry))[:LISTENERS_MAX])


def _parse(protocol: str, body: bytes) -> Listener | None:
    family, port, packed = _SOCKET.unpack_from(body)
    details = dict(rt.attributes(body[_SOCKET.size :]))
    if family == socket.AF_INET:
        address = socket.inet_ntoa(packed[:4])
    else:
        ip = ipaddress.IPv6Address(packed)
        address = str(ip.ipv4_mapped or ip)
    if address == ALL_ADDRESSES6 and details.get(_IS_IPV6_ONLY) == b"\0":
        address = ""
    if address in NAME_SERVERS or details.get(_MARK) == struct.pack("=I", _RELAY_MARK):
        return None
    return Listener(protocol=protocol, port=port, address=address)
