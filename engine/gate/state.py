"""The cluster's state, as the caller of a request may read and change it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from aiohttp import web

from engine.gate.visibility import visibility_of
from engine.http.requests import backend_of

if TYPE_CHECKING:
    from manager.store import Transaction, View


def view_of(request: web.Request) -> View:
    """Return the state, whose `shows` is the visibility filter of these routes."""
    visibility_of(request)
    return backend_of(request).control().view()


async def transact[R](request: web.Request, change: Callable[[Transaction], R]) -> R:
    """Run a transaction on behalf of the caller."""
    return await backend_of(request).control().transact(change)
