"""Network namespaces: made in a thread of their own, kept by a bind mount of a file.

A thread that changed its network namespace is never used again: each job gets a new thread, which
ends with the job and gives the namespace up. The main thread never moves, so that every socket the
rest of the daemon opens is in the node's namespace.

Unlinking the file after the unmount also drops the copies of the mount that other mount namespaces
may hold (the kernel detaches mounts from a removed name, since Linux 3.18), so the directory needs
no mount point with a propagation of its own and nothing keeps a namespace alive by accident.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import errno
import os
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path

import structlog

from disk import jobthread
from proto.errors import reason_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_CLONE_NEWNET = 0x40000000
_MS_BIND = 0x1000
_MNT_DETACH, _UMOUNT_NOFOLLOW = 2, 8
_OWN_NAMESPACE = b"/proc/thread-self/ns/net"
# A crash between two starts cannot stack more; the bound only keeps the loop finite.
_STACKED_MOUNTS_MAX = 16

_libc = ctypes.CDLL(None, use_errno=True)


def in_new_thread[T](function: Callable[[], T]) -> asyncio.Future[T]:
    """Run `function` in a thread that ends with it, and give back what it returns or raises.

    Cancelling the caller does not stop the thread: `uncancelled` waits for it.
    """
    return jobthread.begin(function)


async def uncancelled[T](work: Awaitable[T]) -> T:
    """Wait for `work` to end, even when cancelled; then raise the cancellation."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        while not task.done():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait([task])
        error = None if task.cancelled() else task.exception()
        if error is not None:
            log.warning("cancelled_work_failed", reason=reason_of(error))
        raise


def enter_new_namespace() -> None:
    """Move the calling thread into a fresh network namespace; never the main thread.

    Raises:
        OSError: the kernel refused.
    """
    _assert_own_thread()
    _check(_libc.unshare(_CLONE_NEWNET), "unshare")


def enter_namespace(where: Path | int) -> None:
    """Move the calling thread into an existing namespace; never the main thread.

    Args:
        where: its file, or a descriptor from `open_own_namespace`.

    Raises:
        OSError: the file is gone or no namespace.
    """
    _assert_own_thread()
    if isinstance(where, int):
        _check(_libc.setns(where, _CLONE_NEWNET), "setns")
        return
    descriptor = os.open(where, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _check(_libc.setns(descriptor, _CLONE_NEWNET), str(where))
    finally:
        os.close(descriptor)


def open_own_namespace() -> int:
    """Open a descriptor of the calling thread's network namespace."""
    return os.open(_OWN_NAMESPACE, os.O_RDONLY | os.O_CLOEXEC)


def pin(path: Path) -> None:
    """Keep the calling thread's namespace under `path`.

    Raises:
        OSError: the file exists or the mount was refused.
    """
    os.close(os.open(path, os.O_RDONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o400))
    result = _libc.mount(_OWN_NAMESPACE, os.fsencode(path), b"none", _MS_BIND, None)
    _check(result, str(path))


def unpin(path: Path) -> None:
    """Give the namespace under `path` up; nothing happens when there is none.

    Raises:
        OSError: the file could not be removed.
    """
    for _ in range(_STACKED_MOUNTS_MAX):
        if _libc.umount2(os.fsencode(path), _MNT_DETACH | _UMOUNT_NOFOLLOW) != 0:
            number = ctypes.get_errno()
            if number not in {errno.EINVAL, errno.ENOENT}:
                raise OSError(number, os.strerror(number), str(path))
            break
    with contextlib.suppress(FileNotFoundError):
        path.unlink()


def is_pinned(path: Path) -> bool:
    """Tell whether a namespace is mounted on `path`, not only an empty file left there."""
    try:
        return path.stat().st_dev != path.parent.stat().st_dev
    except FileNotFoundError:
        return False


def pins_in(directory: Path) -> dict[str, bool]:
    """Return the names in a directory, sorted, each with what `is_pinned` says; quick for many."""
    found = {}
    with contextlib.suppress(FileNotFoundError), os.scandir(directory) as entries:
        device = directory.stat().st_dev
        for entry in entries:
            with contextlib.suppress(FileNotFoundError):
                found[entry.name] = entry.stat().st_dev != device
    return dict(sorted(found.items()))


def _assert_own_thread() -> None:
    assert threading.get_ident() != threading.main_thread().ident


def _check(result: int, name: str) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), name)
