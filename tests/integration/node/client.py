"""A bare client of the daemon's socket, which can also send what no client would."""

import http.client
import json
import socket
import time

TIMEOUT_SECONDS = 60.0


class _Connection(http.client.HTTPConnection):
    def __init__(self, path) -> None:
        super().__init__("localhost", timeout=TIMEOUT_SECONDS)
        self._path = str(path)

    def connect(self):
        """Connect to the socket's file."""
        self.sock = open_socket(self._path)


def open_socket(path):
    """Connect, and wait for as long as the queue of the daemon is full."""
    connected = socket.socket(socket.AF_UNIX)
    connected.connect(str(path))
    connected.settimeout(TIMEOUT_SECONDS)
    return connected


class Client:
    """Sends requests, each on a connection of its own."""

    def __init__(self, path) -> None:
        self.path = path

    def ask(self, method, path, body=None, headers=None):
        """Send a request; return the status and the body."""
        connection = _Connection(self.path)
        kind = {} if body is None else {"Content-Type": "application/json"}
        sent = body if body is None or isinstance(body, bytes) else json.dumps(body)
        try:
            connection.request(method, path, sent, {**kind, **(headers or {})})
            answer = connection.getresponse()
            return answer.status, answer.read()
        finally:
            connection.close()

    def json(self, method, path, body=None):
        """Send a request that must succeed, and return its JSON."""
        status, answer = self.ask(method, path, body)
        assert status < 300, (method, path, status, answer)
        return json.loads(answer) if answer else None

    def raw(self, *pieces):
        """Send bytes with a pause between the pieces; return all that comes back."""
        with open_socket(self.path) as connected:
            answer = b""
            try:
                for piece in pieces:
                    connected.sendall(piece)
                    time.sleep(0.1 if len(pieces) > 1 else 0)
                while received := connected.recv(1 << 16):
                    answer += received
            except BrokenPipeError, ConnectionResetError:
                pass  # The daemon does not have to read all of a request that it refuses.
            return answer
