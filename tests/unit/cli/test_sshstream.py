"""Addresses of the form `ssh://`."""

import shlex
import subprocess

import pytest

from cli.connection.sshstream import ssh_command
from cli.errors import CommandError


def test_parts_of_the_address_become_arguments():
    """The socket's path is one word for the remote shell."""
    *local, remote = ssh_command("ssh://me@[fd00::1]:2222/run/a%20b.sock")
    assert local[-6:] == ["-l", "me", "-p", "2222", "--", "fd00::1"]
    assert shlex.split(remote)[-4:] == ["--host", "unix:///run/a b.sock", "system", "dial-stdio"]


@pytest.mark.parametrize(
    "host", ["ssh://me@", "ssh://a:x", "ssh://-x", "ssh://me:word@a", "ssh://a?b"]
)
def test_malformed_address_is_rejected(host):
    """A password is not repeated in the message."""
    with pytest.raises(CommandError, match=r"use ssh://\[USER@\]HOST") as raised:
        ssh_command(host)
    assert ":word" not in raised.value.message


@pytest.mark.parametrize("expected", ["swarm", "docker"])
def test_host_with_both_clients_runs_the_preferred_one(expected, tmp_path):
    """`swarm adopt` needs Docker's daemon, and all other commands Swarm's."""
    for name in ("swarm", "docker"):
        (tmp_path / name).write_text(f"#!/bin/sh\necho {name}\n")
        (tmp_path / name).chmod(0o755)
    remote = ssh_command("ssh://old", prefers_docker=expected == "docker")[-1]
    said = subprocess.check_output(shlex.split(remote), env={"PATH": f"{tmp_path}:/bin"}, text=True)
    assert said.strip() == expected
