"""Connects with the API port of a lab's manager by a client certificate, from this process."""

import http.client
import json
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from overlay.kernel.netns import enter_namespace
from proto.parsing.address import MANAGER_PORT

TIMEOUT_SECONDS = 90


def _connected(host):
    enter_namespace(Path(f"/proc/{host.init_pid}/ns/net"))
    return socket.create_connection((host.address, MANAGER_PORT), TIMEOUT_SECONDS)


class Bundle:
    """The files that `swarm client create` has written."""

    def __init__(self, folder):
        self._context = ssl.create_default_context(cafile=folder / "ca.pem")
        self._context.load_cert_chain(folder / "cert.pem", folder / "key.pem")

    def connect(self, host):
        """Return a TLS socket; a thread of its own opens it in the host's network."""
        with ThreadPoolExecutor(1) as thread:
            plain = thread.submit(_connected, host).result()
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self._context.wrap_socket(plain, server_hostname=host.address)

    def open(self, host, method, path, body=None):
        """Send a request, with bytes or with JSON; return the connection and the response."""
        connection = http.client.HTTPConnection(host.address)
        connection.sock = self.connect(host)
        data = body if body is None or isinstance(body, bytes) else json.dumps(body)
        connection.request(method, path, data, {"Content-Type": "application/json"})
        return connection, connection.getresponse()

    def ask(self, host, method, path, body=None, *, is_stream=False):
        """Return the status and the text of a response; no text if it is a stream that began."""
        print(method, path)  # A timeout does not say which request it was.
        connection, response = self.open(host, method, path, body)
        try:
            is_open = is_stream and response.status < http.HTTPStatus.MULTIPLE_CHOICES
            return response.status, "" if is_open else response.read().decode(errors="replace")
        finally:
            response.close()
            connection.close()
