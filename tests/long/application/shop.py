"""A small shop, which runs in the containers of the service `web`.

`POST /orders/ID` stores an order, `GET /orders` lists all of them, and `GET /version` says which
version answers. Orders are in PostgreSQL if there is one, else in Redis, which counts them in any
case. Nothing is tried twice: whoever asks hears of every failure. Needs Debian's Python and
psycopg2, and nothing of ours.
"""

from __future__ import annotations

import os
import signal
import socket
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

LOGIN = Path("/run/secrets/login")
PORT = 8000
TIMEOUT_SECONDS = 5


class Redis:
    """One connection to Redis."""

    def __init__(self) -> None:
        """Connect."""
        address = (os.environ["REDIS"], 6379)
        self._socket = socket.create_connection(address, TIMEOUT_SECONDS)
        self._lines = self._socket.makefile("rb")

    def ask(self, *words: str) -> Any:
        """Send a command; return its answer, a list for an array."""
        parts = [f"${len(word.encode())}\r\n{word}\r\n" for word in words]
        self._socket.sendall(f"*{len(words)}\r\n{''.join(parts)}".encode())
        return self._answer()

    def _answer(self) -> Any:
        line = self._lines.readline().decode().rstrip()
        kind, rest = line[:1], line[1:]
        if kind == "*":
            return [self._answer() for _ in range(int(rest))]
        if kind == "$":
            return self._lines.read(int(rest) + 2)[:-2].decode()
        if kind not in {":", "+"}:
            raise OSError(f"Redis says {line or 'nothing'}")
        return rest

    def close(self) -> None:
        """End the connection."""
        self._lines.close()
        self._socket.close()


class Database:
    """One connection to PostgreSQL, with the login that the secret had when it was made."""

    def __init__(self) -> None:
        """Connect."""
        import psycopg2  # noqa: PLC0415 -- the small stack has no PostgreSQL

        self.login = LOGIN.read_text()
        user, _, password = self.login.partition(":")
        self._connection = psycopg2.connect(
            host=os.environ["DATABASE"],
            dbname="shop",
            user=user,
            password=password,
            connect_timeout=TIMEOUT_SECONDS,
        )
        self._connection.autocommit = True

    def run(self, query: str, *values: str) -> list[tuple[str, ...]]:
        """Run a query in a transaction of its own; return its rows."""
        with self._connection.cursor() as cursor:
            cursor.execute(query, values)
            return list(cursor.fetchall()) if cursor.description else []

    def close(self) -> None:
        """End the connection."""
        self._connection.close()


class Pool:
    """Connections that wait for the next request."""

    def __init__(self, connect: Callable[[], Any], is_good: Callable[[Any], bool]) -> None:
        """Make connections by `connect`; keep those that are good."""
        self._connect, self._is_good = connect, is_good
        self._idle: list[Any] = []

    def use(self, work: Callable[[Any], Any]) -> Any:
        """Give a connection to `work`; after a failure all idle ones are suspect, and go."""
        connection = None
        while self._idle and connection is None:
            connection = self._idle.pop(0)  # the oldest, so that all are looked at
            if not self._is_good(connection):
                connection.close()
                connection = None
        connection = connection or self._connect()
        try:
            found = work(connection)
        except BaseException:
            connection.close()
            while self._idle:
                self._idle.pop().close()
            raise
        self._idle.append(connection)
        return found


redis = Pool(Redis, lambda _connection: True)
database = Pool(Database, lambda connection: connection.login == LOGIN.read_text())


def store(order: str) -> str:
    """Store an order."""
    if "DATABASE" in os.environ:
        database.use(lambda one: one.run("INSERT INTO orders VALUES (%s)", order))
        return redis.use(lambda one: one.ask("INCR", "count"))
    return redis.use(lambda one: one.ask("RPUSH", "orders", order))


def orders() -> list[str]:
    """Return all orders."""
    if "DATABASE" in os.environ:
        return [row[0] for row in database.use(lambda one: one.run("SELECT id FROM orders"))]
    return redis.use(lambda one: one.ask("LRANGE", "orders", "0", "-1"))


class Handler(BaseHTTPRequestHandler):
    """Answers one request."""

    def do_GET(self) -> None:
        """Tell the version or the orders."""
        if self.path == "/version":
            self._answer(lambda: os.environ["VERSION"])
        else:
            self._answer(lambda: "\n".join(orders()))

    def do_POST(self) -> None:
        """Store an order."""
        self._answer(lambda: store(self.path.removeprefix("/orders/")))

    def _answer(self, work: Callable[[], str]) -> None:
        try:
            code, text = 200, work()
        except Exception as error:  # noqa: BLE001 -- whatever it is, the client hears of it
            code, text = 503, f"{type(error).__name__}: {error}"
            print(text, flush=True)
        self.send_response(code)
        self.send_header("Content-Length", str(len(text.encode())))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, format: str, *arguments: object) -> None:  # noqa: A002
        """Say nothing of each request."""


class Server(ThreadingHTTPServer):
    """A server that answers the requests that it has before it ends."""

    daemon_threads = False
    request_queue_size = 128


def main() -> None:
    """Serve until SIGTERM."""
    server = Server(("", PORT), Handler)
    stop = threading.Thread(target=server.shutdown)
    signal.signal(signal.SIGTERM, lambda *_: stop.start())
    server.serve_forever(poll_interval=0.05)
    server.server_close()


if __name__ == "__main__":
    main()
