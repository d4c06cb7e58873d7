"""Opens the sockets on which the daemon listens for TCP connections."""

from __future__ import annotations

import errno
import socket

from proto.errors import InUseError, InvalidError, UnavailableError
from proto.parsing.address import split_port
from proto.world import external

BACKLOG = 1024


@external
def listen_on(listen_addr: str, option: str) -> socket.socket:
    """Listen on an address. 0.0.0.0 and [::] both mean all addresses, of IPv4 and IPv6.

    Args:
        listen_addr: HOST:PORT.
        option: the option that the address comes from, for messages.

    Raises:
        InvalidError: the address is malformed.
        InUseError: somebody else listens there.
        UnavailableError: the machine does not have the address.
    """
    host, port = split_port(listen_addr, "listen address", default=None, port_min=0)
    is_every = host in {"0.0.0.0", "::"}  # noqa: S104 -- the default of `--listen-addr`
    if is_every and socket.has_dualstack_ipv6():
        host = "::"
    try:
        family, kind, number, _, address = socket.getaddrinfo(
            host,
            port,
            type=socket.SOCK_STREAM,
            flags=socket.AI_NUMERICHOST | socket.AI_PASSIVE,
        )[0]
    except socket.gaierror:
        raise InvalidError(
            f"the listen address {listen_addr!r} is not valid: use HOST:PORT with a numeric host"
        ) from None
    listening = socket.socket(family, kind | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK, number)
    try:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, int(not is_every))
        listening.bind(address)
        listening.listen(BACKLOG)
    except OSError as error:
        listening.close()
        if error.errno == errno.EADDRINUSE:
            raise InUseError(
                f"cannot listen on {listen_addr}: address already in use; stop the program that "
                f"uses it, or choose another {option}"
            ) from error
        raise UnavailableError(
            f"cannot listen on {listen_addr}: {error.strerror or error}"
        ) from error
    return listening
