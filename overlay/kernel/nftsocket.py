"""Gives the socket of each libnftables context a descriptor below 1024.

The library waits for the kernel with select(2), so the C library aborts the daemon if the socket
has a higher one. It neither accepts a socket nor tells which one it opened. Some low descriptors
are therefore kept in reserve, and one is closed just before a context is created: the kernel gives
each new file the lowest free number. Another thread can take that number first, so a context is
used only if its socket is found there.
"""

from __future__ import annotations

import ctypes
import os
import socket
import threading

from overlay.kernel import netlink
from overlay.kernel.conntrack import NETLINK_NETFILTER
from proto.errors import RuntimeFailedError

_SELECT_MAX = 1024
_KEPT_MAX = 32
"""How many low descriptors are kept for contexts: more are never open at the same time."""
_TRIES = 32
_FLAGS = os.O_RDONLY | os.O_CLOEXEC

# Calls through PyDLL keep the GIL, so other threads rarely get to open a file in between.
_libc = ctypes.PyDLL(None)
_NewContext = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.c_uint32)


class LowDescriptors:
    """The reserve of low descriptors."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._kept: list[int] = []

    def new_context(self, library: ctypes.CDLL) -> int | None:
        """Create a context; None if the library cannot.

        Raises:
            RuntimeFailedError: there is no low descriptor left.
        """
        create = _NewContext(("nft_ctx_new", library))
        with self._lock:
            for _ in range(_TRIES):
                self._fill()
                with netlink.OPENING:  # A new netfilter socket can only be the library's.
                    lowest = self._release()
                    if not 0 <= lowest < _SELECT_MAX:
                        continue
                    context: int | None = create(0)
                    if not context or _is_netfilter(lowest):
                        return context
                library.nft_ctx_free(context)
        raise RuntimeFailedError(
            "the daemon has too many open files to change the node's rules: close connections to it"
        )

    def free_context(self, library: ctypes.CDLL, context: int) -> None:
        """Free a context, and keep its descriptor."""
        with self._lock:
            library.nft_ctx_free(context)
            self._fill()

    def _release(self) -> int:
        """Close a kept descriptor; return the lowest free number, or -1 if there is none."""
        if self._kept:
            _libc.close(self._kept.pop())
        lowest: int = _libc.open(os.fsencode(os.devnull), _FLAGS)
        if lowest >= 0:
            _libc.close(lowest)
        return lowest

    def _fill(self) -> None:
        while len(self._kept) < _KEPT_MAX:
            descriptor = os.open(os.devnull, _FLAGS)
            if descriptor >= _SELECT_MAX:
                os.close(descriptor)
                return
            self._kept.append(descriptor)


def _is_netfilter(descriptor: int) -> bool:
    # No duplicate is made: closing it would release the locks of another thread's file.
    found = []
    for option in (socket.SO_DOMAIN, socket.SO_PROTOCOL):
        value, size = ctypes.c_int(-1), ctypes.c_uint(ctypes.sizeof(ctypes.c_int))
        _libc.getsockopt(
            descriptor, socket.SOL_SOCKET, option, ctypes.byref(value), ctypes.byref(size)
        )
        found.append(value.value)
    return found == [socket.AF_NETLINK, NETLINK_NETFILTER]
