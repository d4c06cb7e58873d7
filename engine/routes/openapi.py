"""The route /openapi/v1: a description of the routes that Docker's API does not have."""

from __future__ import annotations

from aiohttp import web

from engine.gate.route import Consistency, Doc, Route
from engine.gate.table import list_declared
from engine.gate.targets import DAEMON
from engine.http.requests import backend_of, json_response
from engine.routes.openapi_document import openapi_document


async def document(request: web.Request) -> web.StreamResponse:
    """Return the OpenAPI document."""
    routes = list_declared(request.app)
    return json_response(openapi_document(routes, backend_of(request).facts().version))


ROUTES = (
    Route(
        "GET",
        "/openapi/v1",
        document,
        "system.version",
        DAEMON,
        consistency=Consistency.LOCAL,
        doc=Doc("Describe these endpoints in OpenAPI 3.1.", response="application/json"),
    ),
)
