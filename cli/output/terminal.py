"""The user's terminal, while it belongs to a program in a container."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import termios
import threading
import tty
from collections.abc import Callable, Iterator

STDIN = 0


def is_input_terminal() -> bool:
    """Tell whether the user types the input."""
    return os.isatty(STDIN)


def size() -> tuple[int, int]:
    """Return the rows and the columns of the terminal."""
    columns, rows = os.get_terminal_size(sys.stdout.fileno() if sys.stdout.isatty() else STDIN)
    return rows, columns


@contextlib.contextmanager
def passed_on(resized: Callable[[], object]) -> Iterator[None]:
    """Have every key sent as it is, and call a function when the terminal's size has changed.

    The function is called once at the beginning, and always from a thread of its own. Threads that
    began before would take the signal away from it.
    """

    def follow() -> None:
        while True:
            resized()
            signal.sigwait({signal.SIGWINCH})

    before = termios.tcgetattr(STDIN)
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGWINCH})
    threading.Thread(target=follow, daemon=True).start()
    try:
        tty.setraw(STDIN)
        yield
    finally:
        termios.tcsetattr(STDIN, termios.TCSADRAIN, before)
