"""Opens the resolver's sockets in a container's network namespace, and redirects queries there."""

from __future__ import annotations

import errno
import socket
from pathlib import Path

from overlay.kernel import netns
from overlay.kernel.nft import Nft, NftError, closing_soon, open_nft
from resolver import rules

PORT = 61053
"""The first port to try: above those that the kernel assigns by itself (32768 to 60999)."""
_PORTS_MAX = 64
_STREAMS_WAITING_MAX = 16


def open_in(namespace: Path) -> tuple[socket.socket, ...]:
    """Open a datagram socket and a listener, and redirect the container's DNS queries to them.

    The third socket is a client's, connected to 127.0.0.11 port 53 like those of the container's
    programs. If a datagram sent on it reaches the first socket, theirs do as well.

    The calling thread enters the container's namespace for good, so it must end afterwards. Another
    process of the resolver that still answers the container can go on: both share the port.

    Raises:
        OSError: the namespace is gone, or no port is free.
        RuntimeFailedError: nftables refused the rules, or is not installed.
    """
    netns.enter_namespace(namespace)
    for port in range(PORT, PORT + _PORTS_MAX):
        sockets = _open(port)
        if sockets is not None:
            break
    else:
        raise OSError(errno.EADDRINUSE, f"no free port from {PORT} upwards in {namespace}")
    try:
        with closing_soon(open_nft()) as nft:
            redirect_queries(nft, port)
        probe = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        probe.connect((rules.ADDRESS, rules.PORT))
    except BaseException:
        for channel in sockets:
            channel.close()
        raise
    return *sockets, probe


def redirect_queries(nft: Nft, port: int) -> None:
    """Write the rules that lead a namespace's DNS queries to a port."""
    try:
        nft.run(rules.redirection(port))
    except NftError:
        # The network may belong to the container's own users. If this is refused as well, the
        # error says why.
        nft.run(rules.translation(port))


def _open(port: int) -> tuple[socket.socket, socket.socket] | None:
    datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        for channel in (datagrams, listener):
            channel.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            channel.bind((rules.ADDRESS, port))
        listener.listen(_STREAMS_WAITING_MAX)
    except OSError as error:
        datagrams.close()
        listener.close()
        if error.errno != errno.EADDRINUSE:
            raise
        return None
    return datagrams, listener
