"""Gets the resolver sockets in a container's network namespace, from the process in `opener`."""

from __future__ import annotations

import errno
import socket

KINDS = tuple(
    (family, kind)
    for family in (socket.AF_INET, socket.AF_INET6)
    for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM)
)
"""A request is one byte, the position of the socket's family and type in this list."""

REPLY_SECONDS_MAX = 1.0
# Source: systemd-resolved.service(8). A user who names these means the host's.
_HOST_SERVERS = frozenset({"127.0.0.53", "127.0.0.54"})


class InsideSockets:
    """The way to one container's own name servers.

    Attributes:
        may_use_host: whether a server to which the container has no route is asked from the host.
    """

    def __init__(self, channel: socket.socket, *, may_use_host: bool) -> None:
        self.may_use_host = may_use_host
        self._channel = channel
        channel.settimeout(REPLY_SECONDS_MAX)

    def is_for(self, server: str) -> bool:
        """Tell whether a server is asked from the container's namespace."""
        return server not in _HOST_SERVERS or not self.may_use_host

    def open(self, family: int, kind: int) -> socket.socket:
        """Return a new non-blocking socket.

        Raises:
            OSError: the kernel refused, or the other process does not answer.
        """
        try:
            self._channel.send(bytes([KINDS.index((family, kind))]))
            data, descriptors, _, _ = socket.recv_fds(self._channel, 1, 1)
        except OSError:
            self.close()  # A late reply would be taken for that to the next request.
            raise
        if not data:
            self.close()
        if not descriptors:
            raise OSError(errno.EIO, "no socket was opened in the container")
        opened = socket.socket(fileno=descriptors[0])
        opened.setblocking(False)
        return opened

    def is_usable(self) -> bool:
        """Tell whether the other process still answers."""
        try:
            self.open(*KINDS[0]).close()
        except OSError:
            return False
        return True

    def close(self) -> None:
        """Close the channel, so that the other process releases the namespace."""
        self._channel.close()
