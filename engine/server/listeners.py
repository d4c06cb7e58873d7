"""Serves the application on a unix socket; `tls.py` serves it on the API port.

The socket is created under another name, and renamed when its owner and mode are set. So nobody can
connect before the permissions are right, and a file that a killed daemon has left is replaced in
one step. A connection that sends no complete request in time is closed.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import socket
import stat
from pathlib import Path
from typing import TYPE_CHECKING

import structlog
from aiohttp import web
from aiohttp.web_protocol import RequestHandler

from engine.gate.uploads import UPLOADS
from engine.http.transport.idle import IdleGuard
from engine.http.transport.inherited import take_inherited
from engine.http.transport.serverlog import SERVER_LOGGER
from engine.server.app import make_app
from proto.errors import InUseError, UnavailableError
from proto.late import LateName, export_late
from proto.system.machine import create_socket

# A worker has no API port.
if TYPE_CHECKING:
    from engine.internode.tls import TlsListener, serve_tls
else:
    _TLS = LateName("engine").internode.tls
    __getattr__ = export_late(__name__, (_TLS.TlsListener, _TLS.serve_tls))

__all__ = [
    "HEAD_SECONDS_MAX",
    "ApiSocket",
    "Listener",
    "TlsListener",
    "make_app",
    "serve_tls",
    "serve_unix",
]

SOCKET_MODE = 0o660
BACKLOG = 128
# Go's and asyncio's clients fail at once if the kernel's queue of a unix socket is full.
_KERNEL_BACKLOG = 4096
# The time for the head of a request, from the beginning of the connection or the last response.
HEAD_SECONDS_MAX = 90.0
KEEPALIVE_SECONDS_MAX = 75.0
SHUTDOWN_SECONDS_MAX = 5.0
LINE_BYTES_MAX = 128 * 1024
"""The limit of a URL or a header. A build has all its arguments and credentials in them."""
_FLUSH_SECONDS_MAX = 1.0

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class ApiSocket:
    """The listening socket of the API; clients that connect wait until it is served.

    If systemd has opened a socket at the path, it is taken over with its owner and mode.

    Raises:
        InUseError: a running daemon serves this path, or the file is not a socket.
        UnavailableError: the socket cannot be created there.
    """

    def __init__(self, path: Path, gid: int | None = None) -> None:
        """Listen at `path`, for root and the group `gid`."""
        self.path = path
        inherited = take_inherited(path)
        self.is_inherited = inherited is not None
        self.listening = inherited or _listen(path, gid)
        self._inode = 0 if self.is_inherited else _inode_of(path)

    def close(self) -> None:
        """Stop listening, and remove the file unless it is systemd's or another daemon's."""
        inode, self._inode = self._inode, 0
        if inode and _inode_of(self.path) == inode:
            self.path.unlink()
        self.listening.close()


class Listener:
    """A unix socket on which the application is served."""

    def __init__(
        self,
        path: Path,
        server: asyncio.Server,
        runner: web.AppRunner,
        guard: IdleGuard,
        *,
        is_inherited: bool,
    ) -> None:
        """Take over the objects that `serve_unix` has created."""
        self.path = path
        # Whoever opened an inherited socket goes on listening, and removes its file.
        self._inode = 0 if is_inherited else path.stat().st_ino
        self._server = server
        self._runner = runner
        self._guard = guard

    async def close(self) -> None:
        """Stop accepting connections, end streams, finish requests, and remove the socket."""
        # A file with another inode belongs to another daemon.
        if self._inode and _inode_of(self.path) == self._inode:
            self.path.unlink()
        # Nobody can connect now. Connections that were just accepted must get their protocol before
        # the server closes, or asyncio would lose them. This takes three iterations of the event
        # loop: select, accept, attach.
        for _ in range(3):
            await asyncio.sleep(0)
        self._server.close()
        await self._runner.cleanup()
        self._guard.close()
        # This also waits for each client to read what is still buffered for it.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_FLUSH_SECONDS_MAX):
                await self._server.wait_closed()
        log.info("api_closed", path=str(self.path))


async def serve_unix(
    app: web.Application,
    path: Path,
    gid: int | None = None,
    *,
    head_seconds_max: float = HEAD_SECONDS_MAX,
    opened: ApiSocket | None = None,
) -> Listener:
    """Serve the application on a unix socket that root and one group may use.

    If systemd has opened a socket there, it is taken over with the owner and mode that it has.

    Args:
        app: the result of `make_app`, which can be served only once.
        path: the path of the socket; its directory is created if it is missing.
        gid: the group that may use the socket (`swarm`, if it exists); None means root's.
        head_seconds_max: how long a connection may be without a request.
        opened: the socket at `path`, if the caller has opened it already.

    Raises:
        InUseError: a running daemon serves this path, or the file is not a socket.
        UnavailableError: the socket cannot be created there.
    """
    guard = IdleGuard(head_seconds_max)
    uploads = app[UPLOADS]
    app.middlewares[:0] = [guard.middleware(), uploads.middleware()]
    opened = opened or ApiSocket(path, gid)
    runner = web.AppRunner(
        app,
        access_log=None,
        logger=SERVER_LOGGER,
        handler_cancellation=True,
        auto_decompress=False,  # As in the Engine: whoever takes archives unpacks them.
        keepalive_timeout=KEEPALIVE_SECONDS_MAX,
        max_line_size=LINE_BYTES_MAX,
        max_field_size=LINE_BYTES_MAX,
        shutdown_timeout=SHUTDOWN_SECONDS_MAX,
    )
    await runner.setup()
    make_protocol = runner.server
    assert make_protocol is not None

    def guarded_protocol() -> asyncio.Protocol:
        protocol: RequestHandler = make_protocol()
        guard.watch(protocol)
        return uploads.watched(protocol)

    loop = asyncio.get_running_loop()
    # Not `create_unix_server`: it unlinks the file on close, even systemd's.
    server = await loop.create_server(guarded_protocol, sock=opened.listening, backlog=BACKLOG)
    opened.listening.listen(_KERNEL_BACKLOG)  # asyncio still accepts `BACKLOG` in one iteration.
    log.info("api_served", path=str(path))
    return Listener(path, server, runner, guard, is_inherited=opened.is_inherited)


def _listen(path: Path, gid: int | None) -> socket.socket:
    """Create the socket with its owner and mode, and then rename it to its path."""
    try:
        path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    except OSError as error:
        raise UnavailableError(f"cannot create {path.parent}: {error.strerror}") from error
    _check_free(path)
    draft = path.with_name(f".{path.name}.{os.getpid()}")
    listening = create_socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
    try:
        draft.unlink(missing_ok=True)
        listening.bind(str(draft))
        draft.chmod(SOCKET_MODE)
        if gid is not None:
            os.chown(draft, -1, gid)
        listening.listen(BACKLOG)
        listening.setblocking(False)
        draft.rename(path)
    except OSError as error:
        listening.close()
        with contextlib.suppress(OSError):  # The same cause, which is reported below.
            draft.unlink()
        reason = error.strerror or str(error)  # The error for a too long path has no `strerror`.
        raise UnavailableError(
            f"cannot serve the API on {path}: {reason}; choose another path with --host"
        ) from error
    return listening


def _check_free(path: Path) -> None:
    """Refuse a path that a running daemon serves, or whose file is not a socket."""
    try:
        mode = path.stat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise InUseError(f"{path} exists and is not a socket: move it away or choose another path")
    with create_socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(1.0)
        try:
            probe.connect(str(path))
        except OSError as error:
            if error.errno in {errno.ECONNREFUSED, errno.ENOENT}:
                return  # No daemon listens any more.
            raise InUseError(
                f"cannot check which process is listening on {path}: {error.strerror}"
            ) from error
    raise InUseError(f"another daemon is listening on {path}: stop it, or choose another path")


def _inode_of(path: Path) -> int:
    try:
        return path.stat().st_ino
    except FileNotFoundError:
        return 0
