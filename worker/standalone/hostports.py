"""Asks the kernel which ports and addresses of the node a container may have."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable

from overlay.ports.listeners import listeners
from proto.objects import ALL_ADDRESSES, ALL_ADDRESSES6, NodePort, are_addresses_apart
from proto.system.machine import create_socket

_KINDS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


def has_address(address: str) -> bool:
    """Tell whether this node has an address."""
    try:
        with create_socket(_family_of(address)) as probe:
            probe.bind((address, 0))
    except OSError:
        return False
    return True


def _family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def used_among(ports: Iterable[NodePort]) -> list[NodePort]:
    """Return the ports on which programs of the node listen, by one look at all sockets."""
    addresses: dict[tuple[str, int], set[str]] = {}
    for listener in listeners():
        addresses.setdefault((listener.protocol, listener.port), set()).add(listener.address)
    return [
        port
        for port in ports
        if (others := addresses.get((port.protocol, port.published_port)))
        and not are_addresses_apart({port.address}, others)
    ]


def is_used(port: NodePort) -> bool:
    """Tell whether a program of the node listens on a port, which it would lose to the container.

    One that begins to listen later is not found. Nor is one with SCTP, which few kernels have.
    """
    kind = _KINDS.get(port.protocol)
    addresses = (port.address,) if port.address else (ALL_ADDRESSES, ALL_ADDRESSES6)
    return kind is not None and any(_is_bound(one, port.published_port, kind) for one in addresses)


def _is_bound(address: str, number: int, kind: socket.SocketKind) -> bool:
    try:
        with create_socket(_family_of(address), kind) as probe:
            if kind == socket.SOCK_STREAM:
                # Connections that have just ended do not count.
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if probe.family == socket.AF_INET6:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                # Nor does this daemon's relay at ::1, whose ports are known otherwise.
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            probe.bind((address, number))
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False
