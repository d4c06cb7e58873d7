"""Reads the files that users give: secrets, configs, compose files and others.

Another program may be writing such a file at the same moment, and half of a password is useless. So
a file that changes while it is read is read again. One without an end, such as `/dev/zero`, is
refused before it fills the memory.
"""

from __future__ import annotations

import errno
import os
import stat
import sys
import time
from pathlib import Path
from typing import BinaryIO

from cli.errors import CommandError
from proto.text import decode_text, system_reason

CONTENT_BYTES_MAX = 4 * 1024 * 1024
"""More than managers take in a request; a larger file is not read to its end."""

TEXT_BYTES_MAX = 16 * 1024 * 1024
"""The most that is read of a compose file or the like. People's have some kilobytes."""

STDIN = "-"
_ATTEMPTS_MAX = 10
_PAUSE_SECONDS = 0.05


def read_content(path: str, bytes_max: int = CONTENT_BYTES_MAX) -> bytes:
    """Return the content of a file.

    Raises:
        OSError: it cannot be read, is too large, or changes all the time.
    """
    if "\0" in path:
        raise OSError(errno.ENOENT, "the path contains a null character")
    for _ in range(_ATTEMPTS_MAX):
        with Path(path).open("rb") as file:
            before = os.fstat(file.fileno())
            data = read_stream(file, bytes_max)
            after = os.fstat(file.fileno())
        if not stat.S_ISREG(before.st_mode):
            return data
        is_same = (before.st_mtime_ns, before.st_size) == (after.st_mtime_ns, after.st_size)
        if is_same and len(data) == after.st_size:
            return data
        time.sleep(_PAUSE_SECONDS)
    raise OSError(errno.EBUSY, "the file changed while it was being read, try again later")


def read_stream(file: BinaryIO, bytes_max: int = CONTENT_BYTES_MAX) -> bytes:
    """Return all that comes from a file or a pipe.

    Raises:
        OSError: it is too large.
    """
    data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise OSError(errno.EFBIG, f"it is larger than {bytes_max >> 20} MiB")
    return data


def read_text(path: str, errors: str = "strict") -> str:
    """Return the text of a file, or of standard input for `-`; `errors` is as for `bytes.decode`.

    Raises:
        OSError: it cannot be read, is too large, changes all the time, or is not UTF-8.
    """
    if path == STDIN:
        data = read_stream(sys.stdin.buffer, TEXT_BYTES_MAX)
    else:
        data = read_content(path, TEXT_BYTES_MAX)
    try:
        return decode_text(data, errors)
    except ValueError as error:
        raise OSError(errno.EILSEQ, str(error)) from None


def given_text(path: str, errors: str = "strict") -> str:
    """Return the text of a file that a user has named.

    Raises:
        CommandError: as in `read_text`, with a message for the user.
    """
    try:
        return read_text(path, errors)
    except OSError as error:
        name = "standard input" if path == STDIN else f"open {path}"
        raise CommandError(f"{name}: {system_reason(error)}") from error
