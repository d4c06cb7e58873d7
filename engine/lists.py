"""Answers with lists, of which a swarm can have long ones.

A long list is written in parts, so that it begins at once, and other requests, heartbeats and the
replicated log do not wait until the last object is written.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import msgspec
from aiohttp import hdrs, web

from engine.requests import json_response
from proto.ids import ServiceID
from proto.objects import Service

PART_ROWS = 200
"""How many objects are written at once; takes about 10 ms."""
KEPT_MAX = 1_000
"""Of how many services the JSON is kept, some 1 KiB each."""

T = TypeVar("T")


async def list_response(
    request: web.Request,
    rows: Sequence[T],
    to_json: Callable[[Sequence[T]], list[Any]],
    *,
    part_rows: int = 0,
) -> web.StreamResponse:
    """Answer with a list of objects.

    Args:
        request: the request.
        rows: the objects, which nobody changes meanwhile.
        to_json: converts some of them.
        part_rows: how many are written at once, if each takes longer than usual.
    """
    part_rows = part_rows or PART_ROWS
    if len(rows) <= part_rows or request.method == hdrs.METH_HEAD:
        return json_response(to_json(rows))
    response = web.StreamResponse()
    response.content_type = "application/json"
    await response.prepare(request)
    for start in range(0, len(rows), part_rows):
        part = msgspec.json.encode(to_json(rows[start : start + part_rows]))
        await response.write((b"," if start else b"[") + part[1:-1])
        await asyncio.sleep(0)
    await response.write(b"]")
    await response.write_eof()
    return response


class WrittenServices:
    """The JSON of services, which clients ask for again and again while little changes."""

    def __init__(self) -> None:
        """Begin without services."""
        self._kept: dict[ServiceID, tuple[Service, bytes]] = {}

    def json_of(self, service: Service) -> msgspec.Raw:
        """Return what `service_to_json` makes of a service, as text."""
        from engine.convert.service import service_to_json  # noqa: PLC0415 -- late

        kept = self._kept.get(service.id)
        if kept is None or kept[0] is not service:
            if len(self._kept) >= KEPT_MAX:
                self._kept.clear()
            kept = self._kept[service.id] = service, msgspec.json.encode(service_to_json(service))
        return msgspec.Raw(kept[1])


WRITTEN: web.AppKey[WrittenServices] = web.AppKey("written", WrittenServices)
