"""A program on a terminal of its own, as a person uses it."""

from __future__ import annotations

import os
import pty
import select
import struct
import subprocess
import termios
import time
from contextlib import suppress
from fcntl import ioctl

ROWS, COLUMNS = 40, 200


class Terminal:
    """Runs a program until `close`."""

    def __init__(self, command: list[str], environment: dict[str, str]) -> None:
        self._command = command
        self._read = ""
        self._terminal, theirs = pty.openpty()
        ioctl(self._terminal, termios.TIOCSWINSZ, struct.pack("HHHH", ROWS, COLUMNS, 0, 0))
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), theirs)
        self._process = subprocess.Popen(["setsid", "--ctty", *command], env=environment, **streams)
        os.close(theirs)

    def type(self, keys: str) -> None:
        """Press keys."""
        os.write(self._terminal, keys.encode())

    def read_until(self, text: str) -> str:
        """Wait for a text; give everything up to it."""
        deadline = time.monotonic() + 60
        while text not in self._read:
            ready, _, _ = select.select([self._terminal], [], [], deadline - time.monotonic())
            assert ready, f"{self._command} never wrote {text!r}, but {self._read!r}"
            self._read += os.read(self._terminal, 65536).decode(errors="replace")
        before, _, self._read = self._read.partition(text)
        return before

    def exit_code(self) -> int:
        """Wait for the program's own end."""
        with suppress(OSError):  # The terminal is closed when nobody has it any more.
            self.read_until("\0")
        return self._process.wait()

    def close(self) -> None:
        """End the program if it still runs."""
        self._process.kill()
        self._process.wait()
        os.close(self._terminal)
