"""Connects users with ports of containers, also with those that only listen inside."""

from __future__ import annotations

import os
import socket
from collections.abc import Awaitable, Callable

from overlay.kernel import netns
from proto.errors import ConflictError, reason_of
from proto.ids import ContainerID
from proto.world import external
from worker.runtime.linux import procfs

CONNECT_SECONDS_MAX = 5.0
_LOOPBACK = ("127.0.0.1", "::1")


async def connect_inside(
    container_id: ContainerID,
    pid: int,
    port: int,
    processes: Callable[[ContainerID], Awaitable[list[int]]],
) -> socket.socket:
    """Connect to a TCP port of a container from within its network namespace.

    Args:
        container_id: the container.
        pid: the PID of its process.
        port: the port.
        processes: returns the PIDs of a container's processes.

    Raises:
        ConflictError: nothing listens there, or the container does not run.
    """
    process = procfs.pidfd_of(pid) if pid else None
    if process is None:
        raise ConflictError(f"container {container_id} is not running")
    try:
        # The open descriptor keeps the PID from being used again, so it is that of the container.
        if pid not in await processes(container_id):
            raise ConflictError(f"container {container_id} is not running")
        return await netns.uncancelled(netns.in_new_thread(lambda: _connect(process, port)))
    except OSError as error:
        reason = error.strerror or reason_of(error)
        raise ConflictError(
            f"cannot connect to port {port} in container {container_id[:12]}: {reason}"
        ) from error
    finally:
        os.close(process)


@external
def _connect(process: int, port: int) -> socket.socket:
    netns.enter_namespace(process)
    *others, last = _LOOPBACK
    for address in others:
        try:
            return socket.create_connection((address, port), CONNECT_SECONDS_MAX)
        except OSError:
            continue  # A program may listen to IPv6 only.
    return socket.create_connection((last, port), CONNECT_SECONDS_MAX)
