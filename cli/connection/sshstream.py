"""Connects to the daemon at `ssh://[USER@]HOST[:PORT][/SOCKET]` through the program `ssh`.

As with Docker's client, the remote command `system dial-stdio` relays the connection. The user's
SSH configuration, agent and known hosts apply, and `ssh` prints its own errors.
"""

from __future__ import annotations

import shlex
import socket
import subprocess
from typing import override
from urllib.parse import unquote, urlsplit

from cli.errors import CommandError

_REMOTE = (
    'for name in {}; do command -v $name >/dev/null && exec $name "$@"; done; '
    'echo "swarm is not on the PATH of SSH sessions on $(uname -n)" >&2; exit 127'
)


def ssh_command(host: str, *, prefers_docker: bool = False, seconds: int = 0) -> list[str]:
    """Return the command line whose input and output lead to the daemon at an address.

    A host with both Swarm and Docker gives Swarm's daemon, unless `prefers_docker` is set.
    `seconds` shortens the wait for the host.

    Raises:
        CommandError: the address is malformed.
    """
    form = "use ssh://[USER@]HOST[:PORT][/SOCKET]"
    try:
        url = urlsplit(host)
        port = url.port
    except ValueError:
        raise CommandError(f"invalid SSH address: {form}") from None
    if url.password is not None:
        raise CommandError(f"an SSH address cannot contain a password: {form}, and use a key")
    if not url.hostname or url.hostname.startswith("-") or url.query or url.fragment:
        raise CommandError(f"invalid SSH address {host}: {form}")
    remote = ["--host", f"unix://{unquote(url.path)}"] if url.path.strip("/") else []
    script = _REMOTE.format("docker swarm" if prefers_docker else "swarm docker")
    return [
        *("ssh", "-T", "-o", f"ConnectTimeout={seconds or 30}"),
        *(("-l", unquote(url.username)) if url.username else ()),
        *(("-p", str(port)) if port is not None else ()),
        *("--", url.hostname),
        shlex.join(["sh", "-c", script, "sh", *remote, "system", "dial-stdio"]),
    ]


class SshStream(socket.socket):
    """A socket whose other end is the input and output of `ssh`, which exits when it is closed."""

    def __init__(self, command: list[str]) -> None:
        """Start the command.

        Raises:
            CommandError: `ssh` is not installed.
        """
        ours, theirs = socket.socketpair()
        with ours, theirs:
            try:
                self._process = subprocess.Popen(
                    command, stdin=theirs.fileno(), stdout=theirs.fileno()
                )
            except FileNotFoundError:
                raise CommandError(
                    "an ssh:// address requires the ssh client (apt-get install openssh-client)"
                ) from None
            super().__init__(fileno=ours.detach())

    @override
    def close(self) -> None:
        super().close()
        self._process.kill()
        self._process.wait()
