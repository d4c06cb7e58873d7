"""Takes over the sockets that systemd has opened for the daemon (socket activation).

Clients can then connect while the daemon starts or restarts: they wait instead of being refused.
Source: sd_listen_fds(3).
"""

from __future__ import annotations

import os
import socket
from pathlib import Path

import structlog

from proto.system.machine import adopt_socket

_FIRST = 3
_NAMES = ("LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES")

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


def take_inherited(path: Path) -> socket.socket | None:
    """Return the listening socket that systemd has opened at a path, if there is one.

    Others that it has opened are closed, since nobody would answer there. The variables are
    removed, so that no program which the daemon starts takes them for its own.
    """
    pid, count, _ = (os.environ.pop(name, "") for name in _NAMES)
    if pid != str(os.getpid()) or not count.isdecimal():
        return None
    found = None
    for descriptor in range(_FIRST, _FIRST + int(count)):
        os.set_inheritable(descriptor, False)
        opened = adopt_socket(descriptor)
        if opened.family == socket.AF_UNIX and _is_same(opened.getsockname(), path):
            opened.setblocking(False)
            found = opened
        else:
            log.warning("inherited_socket_closed", address=opened.getsockname(), served=str(path))
            opened.close()
    return found


def copy_inherited() -> socket.socket | None:
    """Return a copy of systemd's first socket, if there is one; call it before `take_inherited`."""
    pid, count, _ = (os.environ.get(name, "") for name in _NAMES)
    if pid != str(os.getpid()) or not count.isdecimal() or not int(count):
        return None
    return adopt_socket(os.dup(_FIRST))


def _is_same(address: str | bytes, path: Path) -> bool:
    """Compare paths with links resolved, as /var/run leads to /run. An abstract name is bytes."""
    return isinstance(address, str) and os.path.realpath(address) == os.path.realpath(path)
