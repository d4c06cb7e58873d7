"""`swarmd --shutdown`: asks the running daemon to stop all containers, and waits for its end."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from pathlib import Path

from disk.files import RealFiles
from node.settings.config import DaemonConfig
from proto.errors import InUseError
from proto.system.paths import path_exists

SHUTDOWN_SIGNAL = signal.SIGPWR
"""Tells a daemon that its host shuts down."""

_POLL_SECONDS = 0.05


def completion_file(config: DaemonConfig) -> Path:
    """Return the empty file that a daemon leaves when it has stopped all containers."""
    return config.run_dir / "shutdown-completed"


def ask_daemon(config: DaemonConfig) -> bool:
    """Have the running daemon stop all containers; return False if none has done that.

    That is so if no daemon runs, or if it dies meanwhile. The caller then does the work itself.
    """
    asked: set[int] = set()
    while path_exists(config.pid_file):
        try:
            RealFiles().lock(config.pid_file).close()
        except InUseError:
            text = config.pid_file.read_text().strip()
            if text.isdigit() and int(text) not in asked:
                asked.add(int(text))
                with contextlib.suppress(ProcessLookupError):  # The next turn gets the lock.
                    os.kill(int(text), SHUTDOWN_SIGNAL)
            time.sleep(_POLL_SECONDS)
        else:
            break
    return bool(asked) and path_exists(completion_file(config))
