"""Finds the lines of a block of a log that can match a pattern, without taking the others apart.

conmon splits a line wherever one of its reads ends, so a match can span two lines of the file.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Callable
from typing import Any

from proto.containers.logpatterns import compile_pattern, find_literal, remove_anchors

BLOCK_BYTES = 1 << 18
"""A block stays in the processor's cache while it is searched twice."""
_STAMP_BYTES, _HEAD_BYTES = 35, 45
_PARTIAL, _PARTIAL_AT = b" P ", 42
_CONTINUATIONS = {ord("t"): b" stdout F ", ord("r"): b" stderr F "}

# Several times as fast as `bytes.find`.
_strstr = ctypes.PyDLL(None).strstr
_strstr.argtypes, _strstr.restype = (ctypes.c_void_p, ctypes.c_char_p), ctypes.c_void_p


class Finder:
    """A block of whole lines, and the search for one pattern in it.

    Attributes:
        block: the lines, up to `size`.
        is_selective: False if every line is a candidate.
    """

    def __init__(self, pattern: str) -> None:
        """Begin with an empty block."""
        self.block, self.size = bytearray(BLOCK_BYTES + 1), 0
        self._view = memoryview(self.block)
        self._address = ctypes.addressof(ctypes.c_char.from_buffer(self.block))
        loose = remove_anchors(pattern)
        self._literal = literal = find_literal(loose)
        self.is_selective = literal != b""
        self._prefixes = tuple(literal[:i] for i in range(1, len(literal))) if literal else ()
        self._last_bytes = frozenset(literal or b"")
        self._search: Callable[..., Any] | None = None
        if literal is None:
            self._search = compile_pattern(loose).search
        # The next match and the next partial line; they are looked for again once they are passed.
        self._hit = self._partial = -1
        self._has_zeros = False

    def load(self, descriptor: int, begin: int, end: int) -> int:
        """Read the whole lines of a block of a file; return how many bytes are done with."""
        count = os.preadv(descriptor, [self._view[: min(BLOCK_BYTES, end - begin)]], begin)
        self.size = self.block.rfind(b"\n", 0, count) + 1
        self._hit = self._partial = -1
        self.block[self.size] = 0
        self._has_zeros = self.block.find(0, 0, self.size) >= 0  # They end a text for strstr.
        return self.size or count or end - begin

    def _find(self, text: bytes, position: int) -> int:
        if self._has_zeros:
            found = self.block.find(text, position, self.size)
            return self.size if found < 0 else found
        address: int | None = _strstr(self._address + position, text)
        return self.size if address is None else address - self._address

    def find_next(self, position: int) -> int:
        """Return where the next candidate begins, from the line at `position` on; else `size`."""
        if self._hit < position:
            if self._search is not None:
                match = self._search(self._view[: self.size], position)
                self._hit = self.size if match is None else match.start()
            else:
                self._hit = self._find(self._literal or b"", position)
        if self._partial < position:
            self._partial = self._find_split(position)
        first = min(self._hit, self._partial)
        return first if first == self.size else self.block.rfind(b"\n", 0, first) + 1

    def _find_split(self, position: int) -> int:
        """Return a position in the next partial line that may be the beginning of a match."""
        block, size = self.block, self.size
        while (found := self._find(_PARTIAL, position)) < size:
            end = block.find(10, found)
            position = block.find(10, end + 1, size)
            continuation = _CONTINUATIONS.get(block[found - 1]) if found >= _PARTIAL_AT else None
            if (
                not 0 <= position < self._hit
                or continuation is None
                or not block.startswith(continuation, end + 1 + _STAMP_BYTES)
            ):
                return found
            if self._search is not None:
                if self._search(block[found + 3 : end] + block[end + 1 + _HEAD_BYTES : position]):
                    return found
            elif block[end - 1] in self._last_bytes and block.endswith(self._prefixes, 0, end):
                return found
            position = end
        return size
