"""Opens the access log, which HAProxy writes by itself, limits its size, and reads its end.

A process of HAProxy clears `O_APPEND` at its first write. So all processes share one open file, and
with it one position, also across restarts of the daemon.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
from collections.abc import Sequence
from pathlib import Path

import msgspec
import structlog

from proto.errors import reason_of
from proto.routing.proxywire import WireRequest
from proto.system import linux
from worker.runtime.linux import procfs

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

NAME = "access.log"
BYTES_MAX = 64 << 20
TAIL_BYTES_MAX = 256 << 10


def open_log(path: Path, writers: Sequence[int] = ()) -> int:
    """Return a descriptor at the log's end, shared with the first writer process that has it."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    for pid in writers:
        if (shared := _borrow_descriptor(pid, os.fstat(descriptor))) is not None:
            os.close(descriptor)
            descriptor = shared
            break
    fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_APPEND)
    os.lseek(descriptor, 0, os.SEEK_END)
    return descriptor


def _borrow_descriptor(pid: int, wanted: os.stat_result) -> int | None:
    if (process := procfs.pidfd_of(pid)) is None:
        return None
    try:
        for link in Path(f"/proc/{pid}/fd").iterdir():
            # Connections come and go.
            with contextlib.suppress(FileNotFoundError):
                if os.path.samestat(link.stat(), wanted):
                    return linux.pidfd_getfd(process, int(link.name))
    except OSError as error:
        log.warning("access_log_not_shared", pid=pid, error=reason_of(error))
    finally:
        os.close(process)
    return None


def read_tail(path: Path) -> list[WireRequest]:
    """Return the requests at the end of a log, the newest first. This blocks."""
    try:
        with path.open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - TAIL_BYTES_MAX))
            lines = file.read(TAIL_BYTES_MAX).split(b"\n")
    except FileNotFoundError:
        return []
    requests = []
    for line in reversed(lines):
        # HAProxy's own messages are plain text, and the first and last line may be incomplete.
        with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):
            requests.append(msgspec.json.decode(line, type=WireRequest))
    return requests


def is_full(path: Path, bytes_max: int = BYTES_MAX) -> bool:
    """Tell whether the log is due for rotation."""
    return path.exists() and path.stat().st_size >= bytes_max


def rotate(path: Path, bytes_max: int = BYTES_MAX, writers: Sequence[int] = ()) -> None:
    """Move the contents of a full log to `NAME.1`. This blocks.

    HAProxy cannot reopen the file, so it is copied and truncated. A line that is written between
    the last read and the truncation is lost.
    """
    if not is_full(path, bytes_max):
        return
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
    with (
        path.open("rb") as full,
        os.fdopen(open_log(path, writers), "wb", buffering=0) as shared,
        os.fdopen(os.open(f"{path}.1", flags, 0o600), "wb") as older,
    ):
        try:
            shutil.copyfileobj(full, older)
        finally:
            # Also when the disk is full.
            shared.truncate(0)
            shared.seek(0, os.SEEK_END)
