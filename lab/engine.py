"""A small client of the Engine API, for the requests that the lab makes itself."""

from __future__ import annotations

import http.client
import json
import socket
from pathlib import Path
from typing import Any, override

from proto.errors import SwarmError, UnavailableError

API = "/v1.47"
_OK_BELOW = 300


class EngineRefusedError(SwarmError):
    """The daemon answered with an error.

    Attributes:
        status: the HTTP status.
    """

    def __init__(self, status: int, message: str) -> None:
        """Make the error with the message that the daemon sent."""
        super().__init__(message)
        self.status = status


class _Connection(http.client.HTTPConnection):
    def __init__(self, path: Path, seconds: float) -> None:
        super().__init__("swarm", timeout=seconds)
        self._path = path

    @override
    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(str(self._path))


class HostEngine:
    """A client of one daemon.

    Each call opens a connection of its own, so the daemon may restart between two calls.
    """

    def __init__(self, path: Path, *, seconds: float = 30.0) -> None:
        """Use the socket at `path`, and wait so many seconds for an answer."""
        self._path = path
        self._seconds = seconds

    def __call__(self, method: str, url: str, body: object = None) -> Any:
        """Send a request; return the JSON in the answer, None if the answer has no body.

        Raises:
            EngineRefusedError: the daemon answered with an error.
            UnavailableError: the daemon did not answer.
        """
        connection = _Connection(self._path, self._seconds)
        data = None if body is None else json.dumps(body)
        try:
            connection.request(method, API + url, data, {"Content-Type": "application/json"})
            response = connection.getresponse()
            answer = response.read()
        except (OSError, http.client.HTTPException) as error:
            reason = str(error) or type(error).__name__
            raise UnavailableError(
                f"no response from the daemon at {self._path}: {reason}"
            ) from error
        finally:
            connection.close()
        found = json.loads(answer) if answer.strip() else None
        if response.status >= _OK_BELOW:
            said = found.get("message", "") if isinstance(found, dict) else str(found)
            raise EngineRefusedError(response.status, said)
        return found
