"""Answers for kinds of objects that this version does not have: empty lists, and "not found".

`docker inspect NAME` tries one kind of object after the other, and goes on only if the answer is
404. So objects that cannot exist are "not found" (404) when a client looks for them. Requests to
create or change them are "not served" (501, in `middleware.py`).
"""

from __future__ import annotations

from aiohttp import web

from engine.gate.route import Route
from engine.gate.targets import (
    whole,
)
from engine.http.requests import json_response
from proto.errors import NotFoundError


async def no_plugins(_request: web.Request) -> web.StreamResponse:
    """Return an empty list, as there are no plugins."""
    return json_response([])


async def no_object(request: web.Request) -> web.StreamResponse:
    """Answer that an object does not exist, as no object of its kind does."""
    kind = request.match_info["kind"]
    name = request.match_info["name"]
    raise NotFoundError(kind.removesuffix("s"), name)


ROUTES = (
    Route("GET", "/plugins", no_plugins, "plugin.list", whole("plugin")),
    Route("GET", "/{kind:plugins}/{name:.+}/json", no_object, "plugin.inspect", whole("plugin")),
)
