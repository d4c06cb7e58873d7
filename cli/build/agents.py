"""Provides the SSH agents that a build forwards. Key files are loaded into an agent of its own."""

from __future__ import annotations

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from cli.errors import CommandError


@contextlib.contextmanager
def agent_sockets(wanted: Mapping[str, Sequence[str]]) -> Iterator[dict[str, str]]:
    """Provide the socket of an agent for each ID.

    Raises:
        CommandError: there is no agent, or a key cannot be loaded.
    """
    with contextlib.ExitStack() as stack:
        sockets = {}
        for name, given in wanted.items():
            paths = list(given) or [os.environ.get("SSH_AUTH_SOCK", "")]
            if len(paths) == 1 and Path(paths[0]).is_socket():
                sockets[name] = paths[0]
            elif given:
                sockets[name] = stack.enter_context(_agent_with(paths))
            else:
                raise CommandError(
                    f"--ssh {name}: SSH_AUTH_SOCK is no agent: start one, or use --ssh {name}=KEY"
                )
        yield sockets


@contextlib.contextmanager
def _agent_with(keys: Sequence[str]) -> Iterator[str]:
    with tempfile.TemporaryDirectory() as directory:
        path = f"{directory}/agent"
        # The agent ends soon after the shell, which ends with this process, however that dies.
        command = ["ssh-agent", "-a", path, "sh", "-c", "echo $SSH_AGENT_PID; read -r _"]
        try:
            holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        except FileNotFoundError:
            raise CommandError(
                "--ssh with a key file requires ssh-agent (apt-get install openssh-client)"
            ) from None
        with holder:
            assert holder.stdout is not None
            agent = {
                "SSH_AUTH_SOCK": path,
                "SSH_AGENT_PID": holder.stdout.readline().decode().strip(),
            }
            try:
                added = _run(["ssh-add", "-q", "--", *keys], agent)
                if added.returncode != 0:
                    raise CommandError(
                        f"--ssh: cannot load {', '.join(keys)}: {added.stderr.strip()}"
                    )
                yield path
            finally:
                _run(["ssh-agent", "-k"], agent)


def _run(command: list[str], agent: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command, env={**os.environ, **agent}, capture_output=True, text=True, check=False
    )
