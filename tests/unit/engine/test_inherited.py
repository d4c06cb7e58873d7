"""Sockets that systemd has opened for the daemon."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

TAKING = """
import os, sys
from pathlib import Path
from engine.http.transport.inherited import take_inherited
taken = take_inherited(Path(sys.argv[1]))
print(taken and taken.getsockname(), "LISTEN_FDS" in os.environ)
"""


def _answer(path: Path, asked: Path, pid: str) -> str:
    """Start a program as systemd does: the socket is descriptor 3, and variables tell whose."""
    with socket.socket(socket.AF_UNIX) as opened:
        opened.bind(str(path))
        opened.listen()

        def as_third() -> None:
            os.dup2(opened.fileno(), 3)

        command = f'LISTEN_FDS=1 LISTEN_PID={pid} exec "$0" -c "$1" "$2"'
        done = subprocess.run(
            ["sh", "-c", command, sys.executable, TAKING, str(asked)],
            capture_output=True,
            text=True,
            check=True,
            preexec_fn=as_third,
            close_fds=False,
        )
    path.unlink()
    return done.stdout.splitlines()[-1]


def test_a_socket_of_systemd_is_taken_over(tmp_path: Path) -> None:
    """If it is the daemon's own, and at the address where it is to serve."""
    path = tmp_path / "api.sock"
    assert _answer(path, path, "$$") == f"{path} False"
    assert _answer(path, path, "1") == "None False", "meant for another process"
    assert _answer(path, tmp_path / "other.sock", "$$") == "None False", "nobody would answer there"
