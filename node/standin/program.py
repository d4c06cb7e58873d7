"""The stand-in of a restarting daemon, run as a script; see README.md.

It reads its orders as JSON from standard input.
"""

from __future__ import annotations

import http.client
import itertools
import json
import os
import socket
import ssl
import sys
import time
from pathlib import Path
from typing import Any

PERIOD_SECONDS = 0.5
ANSWER_SECONDS_MAX = 1.5
"""After this time the next manager is asked, so that a dead one costs less than the timeout."""

ENDED_MAX = 2000
"""How many tasks a request names, since the managers limit its size."""

_STATE, _START_TIME = 0, 19  # Source: proc_pid_stat(5), counted from the field after the name.


def started_at(pid: int) -> str:
    """Return a process's start time, which tells it from a later one; "" if it has ended."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return ""
    return "" if fields[_STATE] in b"ZX" else fields[_START_TIME].decode()


def _context(orders: dict[str, Any]) -> ssl.SSLContext:
    """Make the TLS context. `ssl` reads keys only from paths, so it gets those of pipes."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=orders["roots"])
    paths = []
    for name in ("certificate", "key"):
        reading, writing = os.pipe()
        with os.fdopen(writing, "w") as pipe:
            pipe.write(orders[name])
        paths.append(f"/proc/self/fd/{reading}")
    context.load_cert_chain(paths[0], paths[1])
    return context


def _connect(manager: dict[str, Any], context: ssl.SSLContext) -> http.client.HTTPConnection:
    connection = http.client.HTTPConnection(manager["host"], manager["port"])
    plain = socket.create_connection((manager["host"], manager["port"]), ANSWER_SECONDS_MAX)
    connection.sock = context.wrap_socket(plain, server_hostname=manager["name"])
    return connection


def _is_needed(connection: http.client.HTTPConnection, path: str, ended: list[str]) -> bool:
    """Send one heartbeat, and return whether the managers want more.

    Raises:
        OSError, HTTPException: this manager cannot pass it on.
    """
    body = json.dumps({"Ended": ended[:ENDED_MAX]})
    connection.request("POST", path, body, {"Content-Type": "application/json"})
    answer = connection.getresponse()
    text = answer.read()
    if answer.status != http.client.OK:
        raise http.client.HTTPException(answer.status)
    return bool(json.loads(text)["IsNeeded"])


def serve(orders: dict[str, Any]) -> None:
    """Send heartbeats until they are not needed any more, or the time is over."""
    until = time.monotonic() + orders["seconds"]  # noqa: TID251 -- it imports nothing of ours
    context = _context(orders)
    managers = itertools.cycle(orders["managers"])
    connection = None
    while time.monotonic() < until:  # noqa: TID251 -- as above
        ended = [
            task_id
            for task_id, (pid, start) in orders["tasks"].items()
            if not start or started_at(pid) != start
        ]
        try:
            connection = connection or _connect(next(managers), context)
            if not _is_needed(connection, orders["path"], ended):
                return
        except OSError, http.client.HTTPException:
            # The next manager is tried. If none answers, they take this host for silent.
            if connection is not None:
                connection.close()
            connection = None
            time.sleep(PERIOD_SECONDS / 5)
        else:
            time.sleep(PERIOD_SECONDS)


if __name__ == "__main__" and (given := sys.stdin.read()):
    serve(json.loads(given))
