"""Lets the hosts of a lab reach a server on this machine's loopback, at a port of their own."""

from __future__ import annotations

import contextlib
import select
import socket
import threading

from tests.support.mockregistry import listener_in


class Relay:
    """Forwards `127.0.0.1:PORT` of some hosts to a server, while it is open.

    Attributes:
        flowing: while it is cleared, connections are accepted but no data passes.
        budget_bytes: `flowing` is cleared after this much more data; None for never.
    """

    def __init__(self, hosts, port, server_port):
        self.address = f"127.0.0.1:{port}"
        self.flowing = threading.Event()
        self.budget_bytes = None
        self._hosts, self._port, self._server_port = list(hosts), port, server_port
        self._stop = threading.Event()
        self._threads = []

    def open(self):
        """Begin to listen."""
        self._stop.clear()
        self.resume()
        for host in self._hosts:
            self._start(self._accept, listener_in(host, self._port))

    def resume(self):
        """Let all data pass."""
        self.budget_bytes = None
        self.flowing.set()

    def close(self):
        """End all connections, and refuse new ones."""
        self._stop.set()
        while self._threads:
            self._threads.pop(0).join()

    @contextlib.contextmanager
    def down(self):
        """Refuse connections during a block."""
        self.close()
        try:
            yield
        finally:
            self.open()

    def __enter__(self):
        self.open()
        return self

    def __exit__(self, *_error):
        self.close()

    def _start(self, function, argument):
        thread = threading.Thread(target=function, args=(argument,))
        thread.start()
        self._threads.append(thread)

    def _accept(self, listener):
        with listener:
            while not self._stop.is_set():
                if select.select([listener], [], [], 0.05)[0]:
                    self._start(self._carry, listener.accept()[0])

    def _carry(self, client):
        with (
            contextlib.suppress(ConnectionError, TimeoutError),  # Either end may be killed.
            client,
            socket.create_connection(("127.0.0.1", self._server_port), 30) as server,
        ):
            client.settimeout(30)
            other = {client: server, server: client}
            for end in other:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while not self._stop.is_set():
                ready = select.select(list(other), [], [], 0.05)[0]
                for source in ready if self.flowing.wait(0.05) else ():
                    data = source.recv(1 << 18)
                    if not data:
                        return
                    other[source].sendall(data)
                    self._count(len(data))

    def _count(self, size):
        if (budget := self.budget_bytes) is not None:
            self.budget_bytes = budget - size
            if budget <= size:
                self.flowing.clear()
