"""A volume plugin as Docker's protocol has it, for tests: its volumes are directories.

python -m tests.support.plugins SOCKET DIRECTORY
"""

from __future__ import annotations

import http.server
import json
import shutil
import socketserver
import sys
import time
from pathlib import Path
from typing import Any, ClassVar, override


class Handler(http.server.BaseHTTPRequestHandler):
    """Answers requests; `calls` has all of them, and `users` who has mounted which volume."""

    directory: ClassVar[Path]
    calls: ClassVar[list[tuple[str, str, str]]] = []
    users: ClassVar[dict[str, set[str]]] = {}

    def do_POST(self) -> None:
        """Answer one request."""
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])) or b"{}")
        method, name = self.path.rpartition(".")[2], body.get("Name", "")
        self.calls.append((method, name, body.get("ID", "")))
        answer = json.dumps(self._answer(method, name, body)).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def _answer(self, method: str, name: str, body: dict[str, Any]) -> dict[str, Any]:
        if method == "Activate":
            return {"Implements": ["VolumeDriver"]}
        if method == "List":
            found = [{"Name": one.name, "Mountpoint": ""} for one in self.directory.iterdir()]
            return {"Volumes": found}
        return self._of_volume(method, name, body)

    def _of_volume(self, method: str, name: str, body: dict[str, Any]) -> dict[str, Any]:
        path = self.directory / name
        if method == "Create":
            if body.get("Opts", {}).get("hang"):
                self.directory.with_name(f"hanging-{name}").touch()
                time.sleep(float(body["Opts"]["hang"]))
            path.mkdir()
            return {"Err": ""}
        if not path.is_dir():
            return {"Err": f"no such volume: {name}"}
        users = self.users.setdefault(name, set())
        if method == "Mount":
            users.add(body["ID"])
        elif method == "Unmount":
            users.discard(body["ID"])
        elif method == "Remove":
            if users:
                return {"Err": "volume is in use"}
            shutil.rmtree(path)
            return {}
        return {"Mountpoint": str(path), "Volume": {"Name": name, "Mountpoint": str(path)}}

    @override
    def address_string(self) -> str:
        """Name the client, which has no address."""
        return "client"

    @override
    def log_message(self, format: str, *args: object) -> None:
        """Say nothing."""


class Server(socketserver.ThreadingUnixStreamServer):
    """Listens on a socket of the node."""

    daemon_threads = True

    @override
    def handle_error(self, request: object, client_address: object) -> None:
        """Say nothing: clients that do not wait for an answer are part of the tests."""


def main() -> None:
    """Serve until killed."""
    socket, directory = map(Path, sys.argv[1:])
    socket.parent.mkdir(parents=True, exist_ok=True)
    directory.mkdir(parents=True, exist_ok=True)
    Handler.directory = directory
    Server(str(socket), Handler).serve_forever()


if __name__ == "__main__":
    main()
