"""The resolver's process: answers the containers, and carries out the daemon's requests.

The process outlives the daemon, so that containers resolve names while the daemon restarts or is
upgraded. It gives up the rights of root as soon as it has its sockets, because it reads messages
from containers and from name servers. It ends by itself when it has had no container for a while.
"""

from __future__ import annotations

import array  # noqa: F401 -- `recv_fds` imports it, when Python's files may be unreadable
import os
import signal
import socket

from resolver import requests
from resolver.inside import InsideSockets
from resolver.loop import Loop
from resolver.server import DnsServer
from resolver.startup import prepare_process
from resolver.upstream import Upstream

NOBODY = 65534
IDLE_SECONDS = 30.0
_RECEIVED_BYTES = 1 << 16
_DESCRIPTORS_EACH_MAX = 4

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class ControlChannel:
    """Carries out the requests of the daemon. A new connection replaces the one before."""

    def __init__(
        self, loop: Loop, server: DnsServer, listener: socket.socket, channel: socket.socket
    ) -> None:
        self._loop = loop
        self._server = server
        self._listener = listener
        self._channel: socket.socket | None = channel
        self._received = bytearray()
        self._is_idle = False
        self._descriptors: list[int] = []
        loop.watch(listener.fileno(), self._accept)
        loop.watch(channel.fileno(), self._read)
        loop.after(IDLE_SECONDS, self._end_if_idle)

    def _accept(self) -> None:
        try:
            channel, _ = self._listener.accept()
        except OSError:
            return
        self._close()
        self._channel = channel
        self._channel.setblocking(True)
        self._loop.watch(self._channel.fileno(), self._read)

    def _close(self) -> None:
        if self._channel is not None:
            self._loop.forget(self._channel.fileno())
            self._channel.close()
            self._channel = None
        for descriptor in self._descriptors:
            os.close(descriptor)
        self._descriptors.clear()
        self._received.clear()
        self._server.zone.give_up_change()

    def _read(self) -> None:
        assert self._channel is not None
        try:
            data, descriptors, _, _ = socket.recv_fds(
                self._channel, _RECEIVED_BYTES, _DESCRIPTORS_EACH_MAX
            )
        except OSError:
            data, descriptors = b"", []
        self._descriptors += descriptors
        if not data:
            self._close()
            return
        self._received += data
        while self._channel is not None:
            request = requests.take(self._received)
            if request is None:
                return
            try:
                self._channel.sendall(self._carry_out(request[0], request[1:]))
            except OSError:
                self._close()

    def _carry_out(self, name: str, arguments: tuple[Any, ...]) -> bytes:
        match name:
            case requests.HELLO:
                return " ".join(self._server.containers).encode() + b"\n"
            case requests.CHECK:
                return " ".join(self._server.unreached()).encode() + b"\n"
            case requests.COUNTS:
                return " ".join(map(str, self._server.counts())).encode() + b"\n"
            case requests.UPDATE:
                self._server.update(*arguments)
            case requests.ATTACH:
                self._attach(*arguments)
            case requests.DETACH:
                for container_id in arguments:
                    self._server.detach(container_id)
            case _:
                raise AssertionError(name)
        return requests.DONE

    def _attach(  # noqa: PLR0917 -- as the request has them
        self,
        container_id: str,
        networks: tuple[str, ...],
        search: tuple[str, ...],
        servers: tuple[str, ...],
        is_forwarded: bool,  # noqa: FBT001 -- the same
        links: tuple[tuple[str, str], ...],
        has_channel: bool = False,  # noqa: FBT001, FBT002 -- the same
    ) -> None:
        sockets = inside = None
        if has_channel:
            channel = socket.socket(fileno=self._descriptors.pop())
            inside = InsideSockets(channel, may_use_host=is_forwarded)
        if self._descriptors:
            datagrams, listener, probe = (socket.socket(fileno=one) for one in self._descriptors)
            sockets = datagrams, listener, probe
            self._descriptors.clear()
        self._server.attach(
            container_id,
            sockets,
            networks,
            search,
            servers,
            is_forwarded=is_forwarded or has_channel,
            links=links,
            inside=inside,
        )

    def _end_if_idle(self) -> None:
        if not self._server.containers and self._is_idle:
            self._loop.end()
        self._is_idle = not self._server.containers
        self._loop.after(IDLE_SECONDS, self._end_if_idle)


def main() -> None:
    """Run the process. `running.spawn` says which sockets it inherits."""
    prepare_process()
    listener, channel = socket.socket(fileno=0), socket.socket(fileno=1)
    listener.listen()
    listener.setblocking(False)
    if os.geteuid() == 0:
        os.setgroups([])
        os.setresgid(NOBODY, NOBODY, NOBODY)
        os.setresuid(NOBODY, NOBODY, NOBODY)
    loop = Loop()
    upstream = Upstream(loop)
    server = DnsServer(loop, upstream)
    ControlChannel(loop, server, listener, channel)
    retire_at_signal(loop, server)
    loop.run()


def retire_at_signal(loop: Loop, server: DnsServer) -> None:
    """End the process when it gets SIGTERM, after it has answered the queries that it has."""
    read_end, write_end = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.signal(signal.SIGTERM, lambda _number, _frame: None)
    # A signal handler may run between any two steps of the program, so the loop does the work.
    signal.set_wakeup_fd(write_end)

    def retire() -> None:
        os.read(read_end, _RECEIVED_BYTES)
        server.retire()

    loop.watch(read_end, retire)
