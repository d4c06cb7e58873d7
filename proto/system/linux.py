"""Linux system calls that some builds of Python lack, although the kernel has them.

Python only has the functions that the C library had on the machine that built it. conda-forge and
other portable builds use a very old one. Each function here uses Python's own if it exists, and
the running C library otherwise. All raise `OSError` with the kernel's error number.
"""

from __future__ import annotations

import errno
import fcntl
import os
import signal

# Source: the kernel's uapi/linux/memfd.h and uapi/linux/fcntl.h.
_MFD_CLOEXEC, _MFD_ALLOW_SEALING = 1, 2
_F_ADD_SEALS = 1033
_F_SEAL_SEAL, _F_SEAL_SHRINK, _F_SEAL_GROW, _F_SEAL_WRITE = 1, 2, 4, 8
# System calls from 424 on have the same number on all supported architectures.
_SYS_PIDFD_SEND_SIGNAL, _SYS_PIDFD_OPEN, _SYS_PIDFD_GETFD = 424, 434, 438


def memfd_create(name: str, *, is_sealable: bool = False) -> int:
    """Create a file in memory; return its descriptor, which child processes do not inherit."""
    flags = _MFD_CLOEXEC | (_MFD_ALLOW_SEALING if is_sealable else 0)
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, flags)
    return _call("memfd_create", os.fsencode(name), flags)


def seal(descriptor: int) -> None:
    """Make a sealable file in memory immutable."""
    seals = _F_SEAL_SEAL | _F_SEAL_SHRINK | _F_SEAL_GROW | _F_SEAL_WRITE
    fcntl.fcntl(descriptor, _F_ADD_SEALS, seals)


def pidfd_open(pid: int) -> int:
    """Return a descriptor of a process, which becomes readable when the process exits."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return _call("syscall", _SYS_PIDFD_OPEN, pid, 0)


def pidfd_getfd(descriptor: int, number: int) -> int:
    """Duplicate a descriptor of the process of a pidfd."""
    return _call("syscall", _SYS_PIDFD_GETFD, descriptor, number, 0)


def pidfd_send_signal(descriptor: int, number: int) -> None:
    """Send a signal to the process of a pidfd."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(descriptor, number)
    else:
        _call("syscall", _SYS_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0)


def copy_file_range(source: int, target: int, count: int, offset: int) -> int:
    """Copy up to `count` bytes from `offset` to the position of `target`; return how many."""
    if hasattr(os, "copy_file_range"):
        return os.copy_file_range(source, target, count, offset)
    import ctypes  # noqa: PLC0415 -- most builds never need it

    start = ctypes.byref(ctypes.c_int64(offset))
    return _call("copy_file_range", source, start, target, None, count, 0)


def _call(name: str, *arguments: object) -> int:
    import ctypes  # noqa: PLC0415 -- most builds never need it

    function = getattr(ctypes.CDLL(None, use_errno=True), name, None)
    if function is None:
        raise OSError(errno.ENOSYS, f"neither Python nor the C library has {name}")
    values = [ctypes.c_long(value) if isinstance(value, int) else value for value in arguments]
    # All results fit the default type, int: Linux copies less than 2 GiB in one call.
    while (result := int(function(*values))) < 0:
        number = ctypes.get_errno()
        if number != errno.EINTR:
            raise OSError(number, os.strerror(number))
    return result


def trim_heap() -> None:
    """Return to the kernel the pages that the daemon has freed but glibc's allocator still holds.

    By itself glibc only shrinks the end of its heap, so a burst of connections would leave the
    daemon larger for good.
    """
    import ctypes  # noqa: PLC0415 -- the client imports this module, and starts faster without

    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:  # only glibc has it
        trim(0)
