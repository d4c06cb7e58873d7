"""The program that restic starts in place of rclone: it joins its pipes to an inherited socket.

It only reads and writes. Some versions of `cat` splice instead, and so hold the pipe's lock while
the socket is silent, which blocks restic for good. It runs without `site`, and so imports only the
standard library.
"""

from __future__ import annotations

import _thread
import os
import signal
import sys

_PIECE_BYTES = 1 << 18


def _copy(source: int, sink: int) -> None:
    """Copy until either end is closed, and then end the program."""
    try:
        while piece := memoryview(os.read(source, _PIECE_BYTES)):
            while piece:
                piece = piece[os.write(sink, piece) :]
    except ConnectionError:
        os._exit(0)  # restic reports that the connection has ended.
    except OSError as error:
        print(f"the connection with the leader has failed: {error}", file=sys.stderr, flush=True)  # noqa: T201 -- restic passes it on
        os._exit(1)
    os._exit(0)


def main() -> None:
    """Serve the socket whose descriptor is the first argument."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    repository = int(sys.argv[1])
    _thread.start_new_thread(_copy, (repository, sys.stdout.fileno()))
    _copy(sys.stdin.fileno(), repository)


if __name__ == "__main__":
    main()
