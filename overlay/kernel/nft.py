"""The one adapter to nftables: libnftables through ctypes.

The library's context is made once and kept: a rule change then costs a fraction of a millisecond,
against 12-16 ms for a process. The context belongs to the network namespace of the thread that
makes it. The whole process runs one command at a time.

The name of every chain, set and map of ours begins with `sw_`. Names cannot be quoted, and new
versions of nftables make keywords of ordinary words.
"""

from __future__ import annotations

import contextlib
import ctypes
import threading
import time
from collections.abc import Callable, Iterator
from typing import Protocol

import msgspec
import structlog

from disk import jobthread
from overlay.kernel.nftsocket import LowDescriptors
from proto.clock import SystemClock
from proto.errors import RuntimeFailedError, reason_of
from proto.system.linux import trim_heap

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_LIBRARY = "libnftables.so.1"
_OUTPUT_JSON, _OUTPUT_NUMERIC_TIME = 1 << 4, 1 << 10
_LISTINGS_MAX = 10
"""How often something is listed at most until `is_torn` is false: one repetition is usual."""
_COMMAND_CHARACTERS_MAX = 160
_CLOSING_SECONDS = 0.05
_TRIM_SECONDS = 0.25
_CLOCK = SystemClock()
_LOW = LowDescriptors()
_RUNNING = threading.Lock()
"""Held during each command. Version 1.0.6 calls strtok and getprotobyname, whose buffers all
threads share: two commands at once can get each other's protocols, or abort the process."""


class NftError(RuntimeFailedError):
    """nftables refused a transaction; nothing of it was done."""

    def __init__(self, reason: str) -> None:
        """Keep the words of nftables in `reason`."""
        super().__init__(f"nftables rejected a change to the node's rules: {reason}")
        self.reason = reason


class Closeable(Protocol):
    """Something that holds a socket of netfilter."""

    def close(self) -> None:
        """Close the socket, if there is one."""


class Nft:
    """Runs nft commands in one network namespace. A command that is refused raises `NftError`."""

    def __init__(self, library: ctypes.CDLL) -> None:
        library.nft_ctx_new.restype = ctypes.c_void_p
        library.nft_ctx_new.argtypes = [ctypes.c_uint32]
        library.nft_ctx_free.argtypes = [ctypes.c_void_p]
        library.nft_ctx_free.restype = None
        for name in ("nft_ctx_buffer_output", "nft_ctx_buffer_error"):
            getattr(library, name).argtypes = [ctypes.c_void_p]
        for name in ("nft_ctx_get_output_buffer", "nft_ctx_get_error_buffer"):
            getattr(library, name).argtypes = [ctypes.c_void_p]
            getattr(library, name).restype = ctypes.c_char_p
        library.nft_ctx_output_set_flags.argtypes = [ctypes.c_void_p, ctypes.c_uint]
        library.nft_ctx_output_set_flags.restype = None
        library.nft_ctx_set_dry_run.argtypes = [ctypes.c_void_p, ctypes.c_bool]
        library.nft_ctx_set_dry_run.restype = None
        library.nft_run_cmd_from_buffer.argtypes = [ctypes.c_void_p, ctypes.c_char_p]
        self._library = library
        self._lock = threading.Lock()
        self._context: int | None = _LOW.new_context(library)
        if not self._context:
            raise RuntimeFailedError("libnftables could not open a context; is this node Linux?")
        library.nft_ctx_buffer_output(self._context)
        library.nft_ctx_buffer_error(self._context)

    def run(self, text: str) -> None:
        """Carry out the text as one transaction."""
        self._command(text, 0)
        # The transaction has made the copy stale, so the next command reads the tables anyway.
        self._forget()

    def list_json(self, command: str) -> str:
        """Give the JSON answer of a listing command."""
        answer = _listed(lambda: self._command(command, _OUTPUT_JSON))
        self._forget()
        return answer

    def list_text(self, command: str) -> str:
        """Give the answer of a listing command as text that `run` accepts."""
        # A date would be in local time, which is ambiguous for an hour each year.
        return self._command(command, _OUTPUT_NUMERIC_TIME)

    def read_version(self) -> str:
        """Return the library's version, such as 1.0.6."""
        first, *_ = msgspec.json.decode(self.list_json("list tables"))["nftables"]
        return str(first["metainfo"]["version"])

    def _forget(self) -> None:
        """Free the library's copy of all tables, half a megabyte for each, until it needs one.

        The library has no call for this, but does it after a trial run, here of no command at all.
        Source: nftables, src/libnftables.c, nft_run_cmd_from_buffer.
        """
        with self._lock:
            if self._context:
                self._library.nft_ctx_set_dry_run(self._context, True)
                self._library.nft_run_cmd_from_buffer(self._context, b"")
                self._library.nft_ctx_set_dry_run(self._context, False)

    def close(self) -> None:
        """Free the context and its socket."""
        with self._lock:
            if self._context:
                _LOW.free_context(self._library, self._context)
                self._context = None

    def _command(self, text: str, flags: int) -> str:
        with self._lock:
            assert self._context, "the nft context is closed"
            self._library.nft_ctx_output_set_flags(self._context, flags)
            with _RUNNING:
                result = self._library.nft_run_cmd_from_buffer(self._context, text.encode())
            # Reading a buffer empties it: read both, so that nothing shows up in a later answer.
            output = self._library.nft_ctx_get_output_buffer(self._context)
            error = self._library.nft_ctx_get_error_buffer(self._context)
        if result != 0:
            raise _refused(error.decode(errors="replace"))
        return bytes(output).decode()


class _Collection(msgspec.Struct, frozen=True):
    """The elements of a set or map, each as its JSON."""

    elem: tuple[msgspec.Raw, ...] = ()


class _Item(msgspec.Struct, frozen=True):
    set: _Collection = _Collection()
    map: _Collection = _Collection()


class _Listing(msgspec.Struct, frozen=True):
    nftables: tuple[_Item, ...] = ()


def is_torn(listing: str) -> bool:
    """Tell whether a listing in JSON shows an element of a set or map twice, and so lacks another.

    A moment after many elements were added, the kernel gives their hash table more room. That puts
    them into another order, but a listing that is under way just counts on. Source: Linux,
    net/netfilter/nft_set_hash.c, nft_rhash_walk.
    """
    items = msgspec.json.decode(listing, type=_Listing).nftables if listing else ()
    return any(
        len({bytes(element) for element in collection.elem}) < len(collection.elem)
        for item in items
        for collection in (item.set, item.map)
    )


def _listed(list_once: Callable[[], str]) -> str:
    for _ in range(_LISTINGS_MAX - 1):
        listing = list_once()
        if not is_torn(listing):
            return listing
    return list_once()


def open_nft() -> Nft:
    """Open nftables in the calling thread's network namespace.

    Raises:
        RuntimeFailedError: the library is not installed.
    """
    try:
        library = ctypes.CDLL(_LIBRARY)
    except OSError as error:
        raise RuntimeFailedError(
            f"cannot load libnftables ({error}); install the package nftables"
        ) from error
    return Nft(library)


@contextlib.contextmanager
def closing_soon[Opened: Closeable](opened: Opened) -> Iterator[Opened]:
    """Use a context or a socket of netfilter, and close it, but not at once, nor waiting for it.

    Closing one makes the kernel free at once what its transactions replaced. That takes some 10 ms,
    in which the namespace takes no other transaction. A moment later it has been freed anyway.
    """
    try:
        yield opened
    finally:
        due = _CLOCK.monotonic() + _CLOSING_SECONDS
        jobthread.afterwards(lambda: _close_at(opened, due))


def trim_soon() -> None:
    """Return to the kernel what a change of thousands of ports has freed, once that has ended."""

    def trim() -> None:
        time.sleep(_TRIM_SECONDS)
        trim_heap()

    jobthread.afterwards(trim)


def _close_at(opened: Closeable, due: float) -> None:
    time.sleep(max(0.0, due - _CLOCK.monotonic()))
    try:
        opened.close()
    except OSError as error:
        log.warning("nftables_not_closed", reason=reason_of(error))


def _refused(text: str) -> NftError:
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    # The first error is the cause of the others. The command that has it is on the next line.
    reason = lines[0] if lines else "no reason given"
    if lines[1:]:
        reason += f', in "{lines[1][:_COMMAND_CHARACTERS_MAX]}"'
    if "Message too long" in reason:
        reason += "; in an unprivileged container, raise net.core.wmem_default on its host"
    return NftError(reason)
