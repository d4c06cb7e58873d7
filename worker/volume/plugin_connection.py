"""A connection to a volume plugin. A node without plugins does not load it, nor `http.client`."""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl
import threading
from collections.abc import Callable
from typing import override
from urllib.parse import urlsplit


class PluginConnection(http.client.HTTPConnection):
    """HTTP to a plugin. The whole response has to arrive in time, however many pieces it has."""

    def __init__(
        self, url: str, make_context: Callable[[], ssl.SSLContext], seconds_max: float
    ) -> None:
        """Prepare the connection; `make_context` is only called for HTTPS."""
        self._url, self._make_context = urlsplit(url), make_context
        host = "plugin" if self._url.scheme == "unix" else self._url.netloc
        super().__init__(host, timeout=seconds_max)
        self._timer = threading.Timer(seconds_max, self._interrupt)
        self._timer.daemon = True
        # http.client forgets its socket when a response ends with the connection.
        self._opened: socket.socket | None = None
        self.is_late = False

    @override
    def connect(self) -> None:
        self._timer.start()
        scheme = self._url.scheme
        if scheme == "unix":
            self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            self.sock.settimeout(self.timeout)
            self.sock.connect(self._url.netloc + self._url.path)
        else:
            port = self._url.port or (443 if scheme == "https" else 80)
            self.sock = socket.create_connection((self.host, port), self.timeout)
        if scheme == "https":
            self.sock = self._make_context().wrap_socket(self.sock, server_hostname=self.host)
        self._opened = self.sock
        if self.is_late:
            raise TimeoutError

    def finish(self) -> None:
        """Close the connection, and stop its timer."""
        self._timer.cancel()
        self.close()

    def _interrupt(self) -> None:
        self.is_late = True
        if self._opened is not None:
            with contextlib.suppress(OSError):  # It was closed meanwhile.
                socket.socket.shutdown(self._opened, socket.SHUT_RDWR)
