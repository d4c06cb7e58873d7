"""A client that waits on systemd's socket learns why the daemon cannot start."""

import socket
import subprocess
import sys

DAEMON = """
import os
from node.process.refusal import report_failure
from proto.errors import RuntimeFailedError
os.dup2(0, 3)
os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS="1")
with report_failure():
    raise RuntimeFailedError("no nesting")
"""


def test_waiting_client_gets_the_reason():
    """The daemon still fails."""
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as client:
        listener.bind("")
        listener.listen()
        client.connect(listener.getsockname())
        client.sendall(b"GET /info HTTP/1.1\r\n\r\n")
        done = subprocess.run(
            [sys.executable, "-c", DAEMON], stdin=listener, check=False, timeout=120
        )
        response = client.recv(1000, socket.MSG_DONTWAIT)
    assert done.returncode == 1
    assert response.startswith(b"HTTP/1.1 500 ")
    assert response.endswith(b'{"message": "swarmd cannot run: no nesting"}')
