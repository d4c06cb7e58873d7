"""Answers with lists, of which a swarm can have long ones.

A list is encoded in short steps, each of which waits for the request's turn. So other requests,
heartbeats and the replicated log do not wait until the last object is written.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import msgspec
from aiohttp import hdrs, web

from engine.fairness.admission import BULK_SLICE_SECONDS, take_turn
from engine.http.requests import json_response
from engine.http.transport.streams import WRITE_BYTES_MIN
from proto.ids import ServiceID
from proto.objects import Service

PART_ROWS = 200
"""The most objects of one step. A longer list is sent while it is encoded."""
_STEP_ROWS_MIN = 8
_STEP_SECONDS = BULK_SLICE_SECONDS / 2
KEPT_MAX = 1_000
"""Of how many services the JSON is kept, some 1 KiB each."""


async def list_response[T](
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
        part_rows: the longest list that is sent as one body, if not `PART_ROWS`.
    """
    if len(rows) <= (part_rows or PART_ROWS) or request.method == hdrs.METH_HEAD:
        return await buffer_list(request, rows, to_json)
    response = web.StreamResponse()
    response.content_type = "application/json"
    await response.prepare(request)
    pending = b""
    for part in _encode_parts(rows, to_json):
        pending += part
        if len(pending) >= WRITE_BYTES_MIN:
            await response.write(pending)
            pending = b""
        await take_turn(request)
    await response.write_eof(pending + b"]")
    return response


async def buffer_list[T](
    request: web.Request, rows: Sequence[T], to_json: Callable[[Sequence[T]], list[Any]]
) -> web.Response:
    """Encode a list in steps like `list_response`, but return it as one body."""
    if len(rows) <= _STEP_ROWS_MIN:
        return json_response(to_json(rows))
    parts = []
    for part in _encode_parts(rows, to_json):
        parts.append(part)
        await take_turn(request)
    return web.Response(body=b"".join([*parts, b"]"]), content_type="application/json")


def _encode_parts[T](
    rows: Sequence[T], to_json: Callable[[Sequence[T]], list[Any]]
) -> Iterator[bytes]:
    """Yield a list without its closing bracket, in parts that take about `_STEP_SECONDS` each."""
    time = asyncio.get_running_loop().time
    start, count = 0, _STEP_ROWS_MIN
    while start < len(rows):
        began = time()
        text = msgspec.json.encode(to_json(rows[start : start + count]))
        is_quick = time() - began < _STEP_SECONDS
        yield (b"," if start else b"[") + text[1:-1]
        start += count
        count = min(2 * count, PART_ROWS) if is_quick else max(count * 3 // 4, _STEP_ROWS_MIN)


class WrittenServices:
    """The JSON of services, which clients ask for again and again while little changes."""

    def __init__(self) -> None:
        """Begin without services."""
        self._kept: dict[ServiceID, tuple[Service, bytes]] = {}

    def json_of(self, service: Service, status: object = None) -> msgspec.Raw:
        """Return what `service_to_json` makes of a service, as text, with any `ServiceStatus`."""
        from engine.convert.service import service_to_json  # noqa: PLC0415 -- late

        kept = self._kept.get(service.id)
        if kept is None or kept[0] is not service:
            if len(self._kept) >= KEPT_MAX:
                self._kept.clear()
            kept = self._kept[service.id] = service, msgspec.json.encode(service_to_json(service))
        if status is None:
            return msgspec.Raw(kept[1])
        return msgspec.Raw(b'%b,"ServiceStatus":%b}' % (kept[1][:-1], msgspec.json.encode(status)))


WRITTEN: web.AppKey[WrittenServices] = web.AppKey("written", WrittenServices)
