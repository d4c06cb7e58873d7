"""Aborts HAProxy's connections to tasks whose node has stopped acknowledging data.

A request on a pooled connection to a dead node would wait for the route's timeout, and then fail.
After an abort, HAProxy repeats an idempotent request on another task. HAProxy's own `tcp-ut` does
not serve: servers that are added at run time cannot have it, and it also cuts off uploads to a
task that only pauses reading.

Source: sock_diag(7), and the kernel's uapi/linux/inet_diag.h.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterator

from proto.routing.proxy import PROXY_UID

RETRANSMISSIONS_MAX = 4
"""In a local network, the fourth is sent about 3 s after the data."""

_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY, _SOCK_DESTROY = 20, 21
_NLMSG_ERROR, _NLMSG_DONE = 2, 3
_REQUEST, _ACK, _DUMP = 0x1, 0x4, 0x300
_ESTABLISHED = 1 << 1
_RETRANSMIT_TIMER = 1
_HEADER = struct.Struct("=IHHII")
_QUERY = struct.Struct("=BBxxI48s")
# The timer, the retransmissions, the socket's identity and its owner.
_SOCKET = struct.Struct("=xxBB48s12xI")
_RECEIVE_BYTES = 1 << 16


def abort_stalled() -> int:
    """Abort the stalled connections, and return their number. This blocks for a moment.

    Accepted connections are not affected: they belong to root, who opened the listeners.

    Raises:
        OSError: the kernel cannot list or abort sockets.
    """
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as link:
        stalled = []
        for message in _exchange(link, _SOCK_DIAG_BY_FAMILY, _DUMP, b""):
            timer, retransmissions, identity, owner = _SOCKET.unpack_from(message)
            is_stalled = timer == _RETRANSMIT_TIMER and retransmissions >= RETRANSMISSIONS_MAX
            if is_stalled and owner == PROXY_UID:
                stalled.append(identity)
        for identity in stalled:
            list(_exchange(link, _SOCK_DESTROY, _ACK, identity))
    return len(stalled)


def _exchange(link: socket.socket, kind: int, flags: int, identity: bytes) -> Iterator[bytes]:
    query = _QUERY.pack(socket.AF_INET, socket.IPPROTO_TCP, _ESTABLISHED, identity)
    link.send(_HEADER.pack(_HEADER.size + len(query), kind, _REQUEST | flags, 0, 0) + query)
    while True:
        data, offset = link.recv(_RECEIVE_BYTES), 0
        while offset < len(data):
            length, reply, *_ = _HEADER.unpack_from(data, offset)
            body = data[offset + _HEADER.size : offset + length]
            if reply in (_NLMSG_ERROR, _NLMSG_DONE):
                code = -struct.unpack_from("=i", body)[0]
                # The socket may have been closed since it was listed.
                if code and not (identity and code in (errno.ENOENT, errno.ESTALE)):
                    raise OSError(code, os.strerror(code))
                return
            yield body
            offset += (length + 3) & ~3
