"""A process that opens sockets in containers' network namespaces for the resolver.

A name server that a user names for a container may be reachable only from that container. The
resolver has given up the rights to enter namespaces, because it reads messages from containers and
from name servers. This process keeps them, and reads nothing but one byte for each socket.

The daemon sends it a namespace and one end of a socket pair for each such container; the resolver
has the other end. The process outlives the daemon, and ends with its last container.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import select
import socket

from resolver.inside import KINDS
from resolver.startup import prepare_process

IDLE_SECONDS = 30.0
_CLONE_NEWNET = 0x40000000
_PASSED = 2


class _Opener:
    """The containers' channels, by descriptor, each with a descriptor of its namespace."""

    def __init__(self, control: socket.socket) -> None:
        self._control = control
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._home = os.open("/proc/self/ns/net", os.O_RDONLY)
        self._channels: dict[int, tuple[socket.socket, int]] = {}
        self._poll = select.epoll()
        self._poll.register(control, select.EPOLLIN)

    def run(self) -> None:
        while events := self._poll.poll(-1 if self._channels else IDLE_SECONDS):
            for descriptor, _ in events:
                if descriptor in self._channels:
                    self._serve(descriptor)
                elif descriptor == self._control.fileno():
                    self._add()
            if self._control.fileno() < 0 and not self._channels:
                return

    def _add(self) -> None:
        data, descriptors, _, _ = socket.recv_fds(self._control, 1, _PASSED)
        if not data:
            self._poll.unregister(self._control)
            self._control.close()
        elif len(descriptors) == _PASSED:
            channel = socket.socket(fileno=descriptors[0])
            channel.setblocking(False)
            self._channels[channel.fileno()] = channel, descriptors[1]
            self._poll.register(channel, select.EPOLLIN)

    def _serve(self, descriptor: int) -> None:
        channel, namespace = self._channels[descriptor]
        # On an error the channel is closed: the resolver then has the daemon make another one.
        with contextlib.suppress(OSError):
            request = channel.recv(1)
            if request and request[0] < len(KINDS):
                self._reply(channel, namespace, *KINDS[request[0]])
                return
        self._poll.unregister(channel)
        channel.close()
        os.close(namespace)
        del self._channels[descriptor]

    def _reply(self, channel: socket.socket, namespace: int, family: int, kind: int) -> None:
        self._enter(namespace)
        try:
            opened = socket.socket(family, kind | socket.SOCK_NONBLOCK)
        except OSError:
            channel.send(b"-")  # Such as a kernel without IPv6.
            return
        finally:
            self._enter(self._home)
        with opened:
            socket.send_fds(channel, [b"+"], [opened.fileno()])

    def _enter(self, namespace: int) -> None:
        if self._libc.setns(namespace, _CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "cannot enter a network namespace")


def main() -> None:
    """Run the process; its standard input is the daemon's connection."""
    if os.fork():
        return  # The daemon waits for this one, and need not collect the other's status.
    prepare_process()
    _Opener(socket.socket(fileno=0)).run()
