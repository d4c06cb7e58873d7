"""Debian's docker-registry for tests, open to all or with a password."""

from __future__ import annotations

import contextlib
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import needs
from tests.support.ports import free_port

USER, PASSWORD = "tester", "correct horse"


class RunningRegistry:
    """A registry on a loopback port."""

    def __init__(self, address: str, log: Path) -> None:
        self.address = address
        self._log = log

    def requests(self) -> list[str]:
        """Return the lines `METHOD /path` that it has served."""
        lines = self._log.read_text(errors="replace").splitlines()
        return [line.split('"')[1].rsplit(" ", 1)[0] for line in lines if " HTTP/1.1" in line]


def serving(directory: Path, address: str, *, is_locked: bool) -> list[str]:
    """Return the command of a registry with its files in a new directory.

    A locked one wants `USER` and `PASSWORD`.
    """
    program = needs.program("docker-registry")
    directory.mkdir()
    config = directory / "config.yml"
    config.write_text(
        "version: 0.1\n"
        "log: {level: error}\n"
        f"storage: {{filesystem: {{rootdirectory: {directory / 'data'}}}}}\n"
        f"http: {{addr: '{address}'}}\n" + (_authentication(directory) if is_locked else "")
    )
    return [program, "serve", str(config)]


def _authentication(directory: Path) -> str:
    # perl's crypt() is libxcrypt's, which has the bcrypt that the registry insists on.
    line = subprocess.run(
        ["perl", "-e", "print crypt($ARGV[0], q($2y$05$abcdefghijklmnopqrstuu))", PASSWORD],
        check=True,
        capture_output=True,
        text=True,
    ).stdout
    if not line.startswith("$2y$"):
        pytest.skip("this machine's crypt(3) has no bcrypt, which the registry insists on")
    passwords = directory / "htpasswd"
    passwords.write_text(f"{USER}:{line}\n")
    return f"auth: {{htpasswd: {{realm: test, path: {passwords}}}}}\n"


@contextlib.contextmanager
def running_registry(directory: Path, *, is_locked: bool = False) -> Iterator[RunningRegistry]:
    """Run a registry until the end of the block."""
    port = free_port()
    command = serving(directory, f"127.0.0.1:{port}", is_locked=is_locked)
    log = directory / "log"
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + 30
        while True:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
                break
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < deadline, "the registry did not respond within 30 s"
            time.sleep(0.02)
        yield RunningRegistry(f"127.0.0.1:{port}", log)
    finally:
        process.terminate()
        process.wait(30)
