"""The base of the protocols that watch a connection which aiohttp serves."""

from __future__ import annotations

import asyncio
from typing import override

from aiohttp.web_protocol import RequestHandler

from engine.http.transport.earlyinput import UpgradeFilter


class HandedOn(asyncio.Protocol):
    """Passes a connection's events on to aiohttp; a subclass does so for its end."""

    def __init__(self, handler: RequestHandler) -> None:
        """Pass them to `handler`."""
        self.handler = handler
        self._upgrades = UpgradeFilter()

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.handler.connection_made(transport)

    @override
    def data_received(self, data: bytes) -> None:
        self.handler.data_received(self._upgrades.filter_data(data))

    @override
    def eof_received(self) -> None:
        self.handler.eof_received()

    @override
    def pause_writing(self) -> None:
        self.handler.pause_writing()

    @override
    def resume_writing(self) -> None:
        self.handler.resume_writing()
