"""Takes bodies of requests apart that come in chunks, since their length was not known. Pure.

Source: RFC 9112, 7.1.
"""

from __future__ import annotations

import re

from proto.errors import InvalidError

# A line has no more, whatever its extensions say.
LINE_BYTES_MAX = 4096
_SIZE_LINE = re.compile(rb"([0-9A-Fa-f]{1,15})[ \t]*(?:;[^\r\n]*)?\r\n")
_TRAILER = re.compile(rb"[^\r\n]*\r\n")
_END = b"\r\n"


class ChunkedBody:
    """A body of which some has arrived.

    Attributes:
        is_over: whether its end has arrived.
    """

    def __init__(self) -> None:
        """Begin before the first chunk."""
        self.is_over = False
        # How much of the present chunk is still to come.
        self._left = 0
        # The beginning of a line, whose end has not arrived.
        self._line = b""
        self._has_begun = False
        self._is_last = False

    def take(self, data: bytes) -> list[memoryview]:
        """Return what the next bytes of a connection have of the body.

        Raises:
            InvalidError: they are no chunks.
        """
        if self._line:
            data, self._line = self._line + data, b""
        whole, position, found = memoryview(data), 0, []
        while position < len(data) and not self.is_over:
            if self._left:
                piece = whole[position : position + self._left]
                found.append(piece)
                self._left -= len(piece)
                position += len(piece)
                continue
            after = self._after_line(data, position)
            if after is None:
                self._line = data[position:]
                break
            position = after
        return found

    def _after_line(self, data: bytes, position: int) -> int | None:
        """Read the line before a chunk, or one after the last; None if it is not complete."""
        start = position
        if self._has_begun and not self._is_last:
            # The end of the chunk before this one.
            start += len(_END)
            if not _END.startswith(data[position:start]):
                raise InvalidError(
                    "the request body has a chunk that is longer than its declared size"
                )
        line = (_TRAILER if self._is_last else _SIZE_LINE).match(data, start)
        if line is None:
            if len(data) - start > LINE_BYTES_MAX or b"\n" in data[start:]:
                raise InvalidError("the request body has a chunk without a valid size")
            return None
        if self._is_last:
            self.is_over = line[0] == _END
        else:
            self._has_begun = True
            self._left = int(line[1], 16)
            self._is_last = not self._left
        return line.end()

    def for_another(self) -> bytes:
        """Return what another reader, who has not seen any of it, needs before what is to come.

        What was taken is missing for it then, and a byte may be there that was not sent.
        """
        if self.is_over:
            return b"0\r\n\r\n"
        if self._left:
            return b"%x\r\n" % self._left
        if self._is_last:
            return b"0\r\n" + self._line
        return (b"1\r\n?" if self._has_begun else b"") + self._line
