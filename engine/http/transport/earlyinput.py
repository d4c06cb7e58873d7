"""Makes aiohttp keep the input that arrives together with an `Upgrade: tcp` request. Pure.

aiohttp's parser drops such input for any upgrade but `websocket`, so the header is renamed before
aiohttp sees it; a POST is never taken for a WebSocket. The request may be any on its connection,
and may arrive in pieces. Bodies must not change, so the filter follows their lengths and chunks.

It validates nothing. After an upgrade, or framing that it does not know, all data passes unchanged.
"""

from __future__ import annotations

import re
from typing import Literal

_LINE_BYTES_MAX = 128
"""How much of a line is examined."""

_LINE_END = b"\r\n"
_UPGRADE = b"upgrade:"
_RENAMED = b"Upgrade: websocket\r\n"
_RELEVANT_HEADERS = (_UPGRADE, b"content-length:", b"transfer-encoding:")
_TCP = re.compile(rb"upgrade:[ \t]*tcp[ \t]*\r\n")
_LENGTH = re.compile(rb"content-length:[ \t]*([0-9]+)[ \t]*\r\n")
_CHUNKED = re.compile(rb"transfer-encoding:[ \t]*chunked[ \t]*\r\n")
_CHUNK_SIZE = re.compile(rb"([0-9a-f]+)[;\r]")


class UpgradeFilter:
    """Filters what one connection receives."""

    def __init__(self) -> None:
        """Expect the first request."""
        self._state: Literal["request", "headers", "chunks", "trailers", "off"] = "request"
        self._is_post = False
        self._is_chunked = False
        self._body_bytes = 0
        self._skip_bytes = 0
        # The start of an incomplete line, which was either passed on or held back.
        self._passed = b""
        self._held = b""

    def filter_data(self, data: bytes) -> bytes:
        """Return what aiohttp gets; only an incomplete header Upgrade is held back."""
        data, self._held = self._held + data, b""
        start = 0
        while self._state != "off":
            start += self._skip_bytes
            if start >= len(data):
                self._skip_bytes = start - len(data)
                break
            self._skip_bytes = 0
            end = data.find(b"\n", start) + 1
            line = (self._passed + data[start : end or None])[:_LINE_BYTES_MAX].lower()
            may_rename = self._is_post and self._state == "headers" and not self._passed
            if not end:
                is_upgrade = _UPGRADE.startswith(line[: len(_UPGRADE)])
                if may_rename and is_upgrade and len(line) < _LINE_BYTES_MAX:
                    self._held = data[start:]
                    return data[:start]
                self._passed = line
                break
            self._read_line(line)
            if may_rename and _TCP.match(line):
                return data[:start] + _RENAMED + data[end:]
            start, self._passed = end, b""
        return data

    def _read_line(self, line: bytes) -> None:
        if self._state == "headers":
            if line == _LINE_END:
                self._state = "chunks" if self._is_chunked else "request"
                self._skip_bytes = self._body_bytes
            elif line.startswith(_RELEVANT_HEADERS):
                self._read_header(line)
        elif self._state == "chunks":
            self._read_chunk_size(line)
        elif line == _LINE_END:
            self._state = "request"
        elif self._state == "request":
            self._state, self._is_post = "headers", line.startswith(b"post ")
            self._is_chunked, self._body_bytes = False, 0

    def _read_header(self, line: bytes) -> None:
        if length := _LENGTH.match(line):
            self._body_bytes = int(length[1])
        elif _CHUNKED.match(line):
            self._is_chunked = True
        else:
            self._state = "off"

    def _read_chunk_size(self, line: bytes) -> None:
        found = _CHUNK_SIZE.match(line)
        if found is None:
            self._state = "off"
        elif size := int(found[1], 16):
            self._skip_bytes = size + len(_LINE_END)
        else:
            self._state = "trailers"
