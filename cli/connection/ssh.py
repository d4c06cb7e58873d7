"""Runs scripts on another machine, and reaches its daemon, through the program `ssh`.

The user's own configuration, agent and known hosts apply. All commands for a machine share one
connection, so that `ssh` asks its questions once.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from cli.connection.endpoint import DEFAULT_HOST
from cli.errors import CommandError

_OPTIONS = (
    "ControlMaster=auto",
    "ControlPersist=30m",  # Ends the connection even if this program is killed.
    "ConnectTimeout=20",
    "ServerAliveInterval=15",
)
_NO_CONNECTION = 255
_ERROR_LINES_MAX = 12
_AS_ROOT = 'root=; [ "$(id -u)" = 0 ] || root="sudo -n"\n'


class SshConnection:
    """The connection with one machine, which is made with the first command."""

    def __init__(self, target: str, place: Path, options: Sequence[str]) -> None:
        """Use `place`, a new name in a private directory, for sockets, and options of `ssh`."""
        self.target = target
        self._place = place
        self._ssh = ["ssh", "-T", *options, *(f"-o{one}" for one in _OPTIONS), "-S", str(place)]

    def run(self, script: str, *arguments: str, stdin: str = "") -> str:
        """Run a shell script, in which `$root COMMAND` runs as root; return its output.

        Args:
            script: its text.
            arguments: what it finds in `$1` and so on.
            stdin: the path of a file for it to read.

        Raises:
            CommandError: there is no connection, or the script failed.
        """
        command = shlex.join(["sh", "-ec", _AS_ROOT + script, "sh", *arguments])
        return self._call([f"ssh://{self.target}", command], stdin)

    def daemon(self) -> str:
        """Return an address on this machine that leads to the daemon of the other one."""
        here = self._place.with_suffix(".api")
        remote = DEFAULT_HOST.removeprefix("unix://")
        self.run("true")
        self._call(["-O", "forward", "-L", f"{here}:{remote}", f"ssh://{self.target}"])
        return f"unix://{here}"

    def close(self) -> None:
        """End the connection, if there is one."""
        if self._place.exists():
            # It fails only if the connection has ended by itself.
            command = [*self._ssh, "-O", "exit", f"ssh://{self.target}"]
            subprocess.run(command, capture_output=True, check=False)

    def _call(self, arguments: Sequence[str], stdin: str = "") -> str:
        # The process that keeps the connection may keep standard error, so that is no pipe.
        with Path(stdin or os.devnull).open("rb") as source, tempfile.TemporaryFile() as errors:
            done = subprocess.run(
                [*self._ssh, *arguments],
                stdin=source,
                stdout=subprocess.PIPE,
                stderr=errors,
                check=False,
            )
            errors.seek(0)
            said = "\n".join(
                errors.read().decode(errors="replace").splitlines()[-_ERROR_LINES_MAX:]
            )
        if done.returncode == _NO_CONNECTION:
            raise CommandError(
                f"cannot connect to {self.target} over SSH: {said}\n"
                f"Check that `ssh ssh://{self.target}` logs in, or specify a private key with "
                "--key"
            )
        if done.returncode:
            raise CommandError(f"a command failed on {self.target}:\n{said}")
        return done.stdout.decode(errors="replace")
