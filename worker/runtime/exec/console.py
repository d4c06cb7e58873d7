"""Receives from the runtime the terminal that a command has inside its container.

Source: runc docs/terminals.md, "--console-socket".
"""

from __future__ import annotations

import asyncio
import os
import secrets
import socket
import subprocess
from pathlib import Path
from typing import Any

import msgspec

from worker.runtime.directory import write_private
from worker.runtime.linux import spawn

_MESSAGE_BYTES_MAX = 4096
_CONFIG = "config.json"


def state_for_user(state: Path, process: dict[str, Any], root: Path) -> Path | None:
    """Copy crun's state of a container, so that a command's terminal belongs to the command's user.

    crun gives the terminal to the user in its copy of the container's `config.json`. Changing the
    owner afterwards is too late, as the command already runs when the terminal arrives here.

    Args:
        state: crun's directory for the container.
        process: the OCI `process` of the command.
        root: a new directory on the same file system; the caller deletes it.

    Returns:
        `root`, for crun's `--root`; None if the command has the container's own user.
    """
    config = msgspec.json.decode((state / _CONFIG).read_bytes())
    if config["process"]["user"]["uid"] == process["user"]["uid"]:
        return None
    config["process"]["user"] = process["user"]
    root.mkdir(mode=0o700)
    copy = root / state.name
    copy.mkdir()
    for path in state.iterdir():
        if path.name != _CONFIG and path.is_file():
            os.link(path, copy / path.name)
    write_private(copy / _CONFIG, msgspec.json.encode(config))
    return root


class TerminalSocket:
    """A socket on which the runtime sends one terminal; `close` has to be called.

    Attributes:
        path: the socket's path. It leads through a descriptor of the daemon, since a socket's path
            may have 107 bytes, and that of its directory may be longer. The runtime must not
            inherit the descriptor: a command whose working directory is `/proc/self/fd/9` would be
            outside of its container. Source: CVE-2024-21626.
    """

    def __init__(self, scratch: Path) -> None:
        """Listen in a private directory.

        Raises:
            OSError: there is no space in it.
        """
        name = f"console-{secrets.token_hex(8)}"
        self._file = scratch / name
        self._directory = os.open(scratch, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        # The daemon's ID as this /proc has it.
        self.path = f"/proc/{Path('/proc/self').readlink()}/fd/{self._directory}/{name}"
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            self._socket.bind(self.path)
            self._socket.listen(1)
        except OSError:
            self.close()
            raise

    async def terminal(self, process: subprocess.Popen[bytes]) -> int | None:
        """Return the terminal's descriptor; None if the runtime has ended without one."""
        waiting = [
            asyncio.create_task(spawn.readable(self._socket.fileno())),
            asyncio.create_task(spawn.reap(process)),
        ]
        try:
            await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for one in waiting:
                one.cancel()
            await asyncio.gather(*waiting, return_exceptions=True)
        try:
            connection, _ = self._socket.accept()
        except BlockingIOError:
            return None
        with connection:
            connection.setblocking(False)
            await spawn.readable(connection.fileno())
            _, found, _, _ = socket.recv_fds(connection, _MESSAGE_BYTES_MAX, 1)
        for descriptor in found:
            os.set_inheritable(descriptor, False)
        return found[0] if found else None

    def close(self) -> None:
        """Remove the socket; this may be called again."""
        if self._directory < 0:
            return
        self._socket.close()
        os.close(self._directory)
        self._directory = -1
        self._file.unlink(missing_ok=True)
