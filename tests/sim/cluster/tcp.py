"""Non-blocking stream sockets in memory, between hosts whose links can be cut.

A cut direction holds its data back, and delivers it in order after it has healed. The kernel of a
killed program closes its sockets. A host without power answers nothing, and after its next boot
resets the connections that it has forgotten. Buffers have no limit.
"""

import asyncio
import errno
import itertools
import os
import socket
import struct
from collections import Counter, deque

from tests.sim.node.loop import PROGRAM

LINK_SECONDS = (0.0002, 0.002)
RETRANSMIT_SECONDS = 0.2
_SYN_PAUSES = (1, 1, 1, 1, 1, 2, 4, 8, 16, 32, 64)
_END, _RESET = object(), object()


def _create_error(number):
    return OSError(number, os.strerror(number))


class Network:
    """All sockets.

    Attributes:
        hosts: the address of each program's host.
        cuts: how many faults cut each direction, by its source and target.
        delays: by how many seconds at most the packets from and to a host are late.
        off: the hosts without power.
        without_udp: the addresses whose firewall drops the data path.
        fragile: the hosts whose gRPC servers lose connections during writes.
        forwarded: the host that each public address leads to.
        names: the addresses in the DNS.
        readable: the sockets that the loop has to look at.
    """

    def __init__(self, loop, rng):
        self.loop, self.rng = loop, rng
        self.hosts = {0: "127.0.0.1"}
        self.cuts, self.delays = Counter(), {}
        self.off, self.names = set(), {}
        self.without_udp = set()
        self.fragile, self.forwarded = set(), {}
        self.sockets, self.readable, self.listeners = {}, {}, {}
        self.numbers = itertools.count(1 << 20)

    def create_socket(self, family, _kind=socket.SOCK_STREAM):
        """Return a socket of the running program."""
        return Socket(self, family, PROGRAM.get())

    def create_pair(self):
        """Return two connected sockets."""
        first, second = (self.create_socket(socket.AF_UNIX) for _ in range(2))
        first.peer, second.peer = second, first
        return first, second

    def passes(self, source, target):
        """Tell whether a packet arrives."""
        return target not in self.off and not self.cuts.get((source, target))

    def is_open(self, first, second):
        """Tell whether packets pass in both directions."""
        is_whole = not self.off and not self.cuts
        return is_whole or (self.passes(first, second) and self.passes(second, first))

    def draw_delay(self, source, target):
        """Return how long a packet takes."""
        seconds = self.rng.uniform(*LINK_SECONDS)
        if self.delays and source != target:
            most = max(self.delays.get(source, 0), self.delays.get(target, 0))
            seconds += most * self.rng.random()
        return seconds

    def reset(self, host):
        """Reset a host's connections to others, as a firewall does that has lost its state."""
        for sock in list(self.sockets.values()):
            if sock.peer and sock.host != sock.peer.host and host in {sock.host, sock.peer.host}:
                sock.unsent.clear()
                sock.fail(errno.ECONNRESET)

    async def connect(self, sock, address):
        """Connect a socket, or close it."""
        try:
            if sock.family != socket.AF_UNIX:
                address = (self.forwarded.get(address[0], address[0]), *address[1:])
                await self._reach(sock.host, address[0])
                sock.name = (sock.host, 32768 + sock.fileno() % 28000)
            self.enqueue(sock, address)
        except BaseException:
            sock.close()
            raise

    async def _reach(self, source, target):
        for seconds in _SYN_PAUSES:
            await asyncio.sleep(self.draw_delay(source, target))
            if self.is_open(source, target):
                return
            await asyncio.sleep(seconds)
        raise _create_error(errno.ETIMEDOUT)

    def enqueue(self, sock, address):
        """Complete a connection in the listener's kernel."""
        if (listener := self.listeners.get(address)) is None:
            raise _create_error(errno.ECONNREFUSED)
        accepted = Socket(self, listener.family, listener.program)
        accepted.name, accepted.peer, sock.peer = address, sock, accepted
        listener.backlog.append(accepted)
        listener.wake()

    def wake(self, program):
        """Let a program that was paused see what has arrived."""
        self.readable |= {fd: sock for fd, sock in self.sockets.items() if sock.program == program}

    def kill(self, program):
        """Close the sockets of a program."""
        for sock in [sock for sock in self.sockets.values() if sock.program == program]:
            sock.close()
            if sock.host in self.off:
                sock.unsent.clear()


class Socket:
    """The part of `socket.socket` that asyncio and the daemon use.

    Attributes:
        timeout_seconds: TCP_USER_TIMEOUT, or the time after which Linux gives up by itself.
    """

    type, proto = socket.SOCK_STREAM, 0

    def __init__(self, network, family, program):
        self._network, self.family, self.program = network, family, program
        self.host = network.hosts[program]
        self.name, self.peer = "", None
        self.backlog, self.unsent = deque(), deque()
        self.timeout_seconds = 924.0
        self._received = bytearray()
        self._error, self._has_ended, self._is_moving = 0, False, False
        self._unacknowledged_since = None
        self._descriptor = next(network.numbers)
        network.sockets[self._descriptor] = self

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    @property
    def is_readable(self):
        return bool(self._received or self._has_ended or self._error or self.backlog)

    @property
    def is_peer_responsive(self):
        """Whether the other program would answer a ping at once."""
        network, peer = self._network, self.peer
        is_running = peer.fileno() >= 0 and not network.loop.is_paused(peer.program)
        return is_running and network.is_open(self.host, peer.host)

    def wake(self):
        self._network.readable[self._descriptor] = self

    def fileno(self):
        return self._descriptor

    def getsockname(self):
        return self.name

    def getpeername(self):
        return self.peer.name

    def getsockopt(self, _level, option, _size=0):
        return struct.pack("iii", os.getpid(), 0, 0) if option == socket.SO_PEERCRED else 0

    def setsockopt(self, *_):
        """Ignore the option."""

    setblocking = setsockopt

    def bind(self, address):
        if self.family == socket.AF_UNIX:
            self.name = address or b"\0%x" % self._descriptor
        elif address[0] in {"", "0.0.0.0", "::", self.host}:
            self.name = (self.host, address[1])
        else:
            raise _create_error(errno.EADDRNOTAVAIL)

    def listen(self, _backlog=0):
        if self._network.listeners.setdefault(self.name, self) is not self:
            raise _create_error(errno.EADDRINUSE)

    def accept(self):
        if not self.backlog:
            raise BlockingIOError
        accepted = self.backlog.popleft()
        return accepted, accepted.peer.name

    def recv(self, size, flags=0):
        if not self._received and not self._has_ended:
            raise _create_error(self._error or errno.EAGAIN)
        data = bytes(self._received[:size])
        if not (flags and flags & socket.MSG_PEEK):
            del self._received[:size]
        return data

    def recv_into(self, buffer):
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def send(self, data):
        if self._error or self._descriptor < 0:
            raise _create_error(self._error or errno.EBADF)
        self._transmit(bytes(data))
        return len(data)

    def sendmsg(self, buffers):
        return self.send(b"".join(buffers))

    def shutdown(self, how):
        if how != socket.SHUT_RD:
            self._transmit(_END)
        if how != socket.SHUT_WR:
            self._take(_END)

    def dup(self):
        """Hand the connection to a new socket. The daemon never uses the original afterwards."""
        other = Socket(self._network, self.family, self.program)
        other.name, other.peer, self.peer.peer, self.peer = self.name, self.peer, other, None
        other._received, other._has_ended = self._received, self._has_ended
        return other

    def close(self):
        network = self._network
        if network.sockets.pop(self._descriptor, None) is None:
            return
        network.readable.pop(self._descriptor, None)
        self._descriptor = -1
        if network.listeners.get(self.name) is self:
            del network.listeners[self.name]
        while self.backlog:
            self.backlog.popleft().close()
        if not self._error:
            self._transmit(_RESET if self._received else _END)

    def _transmit(self, segment):
        if self.peer is None:
            return
        if self.family == socket.AF_UNIX:
            self.peer._take(segment)
            return
        self.unsent.append(segment)
        if not self._is_moving:
            self._is_moving = True
            delay = self._network.draw_delay(self.host, self.peer.host)
            self._network.loop.after(delay, self._deliver)

    def _deliver(self):
        network, now = self._network, self._network.loop.time()
        while self.unsent and network.passes(self.host, self.peer.host):
            self.peer._take(self.unsent.popleft())
        since = self._unacknowledged_since or now
        if network.is_open(self.host, self.peer.host):
            self._unacknowledged_since, self._is_moving = None, False
        elif now - since >= self.timeout_seconds:
            self.unsent.clear()
            self._unacknowledged_since, self._is_moving = None, False
            self.fail(errno.ETIMEDOUT)
        else:
            self._unacknowledged_since = since
            pause = min(now - since + RETRANSMIT_SECONDS, since + self.timeout_seconds - now, 120)
            network.loop.after(pause + 1e-6, self._deliver)

    def _take(self, segment):
        if segment is _RESET:
            self.fail(errno.ECONNRESET)
        elif self._descriptor < 0 or self._error:
            if segment is not _END:
                self._transmit(_RESET)
        else:
            if segment is _END:
                self._has_ended = True
            else:
                self._received += segment
            self.wake()

    def fail(self, number):
        """Let all further calls fail with an error."""
        self._error = self._error or number
        if self._descriptor >= 0:
            self.wake()
