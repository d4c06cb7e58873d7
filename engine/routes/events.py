"""The route /events: changes of the cluster's objects and of this node's images."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable

from aiohttp import web

from engine.convert import older
from engine.convert.common import Json
from engine.gate.policy import Resource
from engine.gate.route import Route
from engine.gate.targets import (
    listed,
)
from engine.gate.visibility import Visibility, visibility_of
from engine.http.requests import CLOCK, STREAMS, api_version_of
from engine.http.transport.frames import (
    JSON_LINES_TYPE,
    JSON_SEQUENCE_TYPE,
    JSON_STREAM_TYPES,
    accepted_type,
    json_line,
)
from engine.listing.events import matches_event
from engine.listing.filters import EVENT_FILTERS, Filters, parse_filters
from engine.listing.journal import JOURNAL
from gotext.timestamps import parse_moment
from proto.access.collections import ROOT
from proto.errors import InvalidError
from proto.objects import NANOSECONDS
from proto.system.waiting import closing

# An event has the collections that its objects were in at the time, for the visibility filter.
_COLLECTION_KEYS = frozenset({"Collection", "ContainerCollection"})


async def stream(request: web.Request) -> web.StreamResponse:
    """Stream events from `since` until `until`, or until the client closes the connection."""
    query, version = request.query, api_version_of(request)
    filters = parse_filters(query.get("filters", ""), EVENT_FILTERS)
    since_ns = parse_moment(query.get("since", ""), "since")
    until_ns = parse_moment(query.get("until", ""), "until")
    if 0 < until_ns < since_ns:
        raise InvalidError(
            f"`since` time ({query['since']}) cannot be after `until` time ({query['until']})"
        )
    end = None
    if until_ns:
        remaining = until_ns / NANOSECONDS - request.app[CLOCK].wall()
        end = asyncio.get_running_loop().time() + max(0.0, remaining)
    response = web.StreamResponse()
    # Before version 1.52 the type was that of one JSON text, which a stream is not.
    kind = accepted_type(request.headers.getall("Accept", ()), JSON_STREAM_TYPES) or (
        JSON_LINES_TYPE if version >= (1, 52) else "application/json"
    )
    response.content_type = kind
    # Source: RFC 7464 sec. 2.2.
    start = b"\x1e" if kind == JSON_SEQUENCE_TYPE else b""

    def line_of(event: Json) -> bytes:
        shown = {key: value for key, value in event.items() if key not in _COLLECTION_KEYS}
        return start + json_line(older.event(shown, version))

    events = request.app[JOURNAL].read(since_ns, end)
    lines = _lines(events, visibility_of(request), filters, until_ns, line_of)
    return await request.app[STREAMS].send(request, response, lines)


def _mentioned(event: Json) -> list[Resource]:
    actor = event["Actor"]
    attributes = actor["Attributes"]
    name = actor["ID"] if event["Type"] == "volume" else attributes.get("name", "")
    found = [Resource(event["Type"], actor["ID"], name, collection=event.get("Collection", ROOT))]
    if event["Type"] == "network" and "container" in attributes:
        collection = event.get("ContainerCollection", ROOT)
        found.append(Resource("container", attributes["container"], collection=collection))
    return found


async def _lines(
    source: AsyncGenerator[Json],
    visibility: Visibility,
    filters: Filters,
    until_ns: int,
    line_of: Callable[[Json], bytes],
) -> AsyncGenerator[bytes]:
    async with closing(source) as events:
        async for event in events:
            is_early_enough = not until_ns or event["timeNano"] <= until_ns
            is_shown = visibility.is_complete or visibility.shows(*_mentioned(event))
            if is_early_enough and is_shown and matches_event(event, filters):
                yield line_of(event)


ROUTES = (Route("GET", "/events", stream, "event.list", listed("event"), is_stream=True),)
