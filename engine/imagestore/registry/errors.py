"""The error responses of the OCI distribution specification.

They also have the member `message` of all other routes, which the clients of the Engine API show.
"""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus

import msgspec
from aiohttp import web

from engine.http.requests import json_response
from proto.errors import SwarmError
from proto.parsing.json_text import JsonError, decode_json
from proto.text import printable_lines

_CODE: web.RequestKey[str] = web.RequestKey("registry error", str)
_CODES: Mapping[int, str] = {
    HTTPStatus.BAD_REQUEST: "UNSUPPORTED",
    HTTPStatus.UNAUTHORIZED: "UNAUTHORIZED",
    HTTPStatus.FORBIDDEN: "DENIED",
    HTTPStatus.NOT_FOUND: "NAME_UNKNOWN",
    HTTPStatus.METHOD_NOT_ALLOWED: "UNSUPPORTED",
    HTTPStatus.CONFLICT: "DENIED",
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE: "SIZE_INVALID",
    HTTPStatus.TOO_MANY_REQUESTS: "TOOMANYREQUESTS",
    HTTPStatus.SERVICE_UNAVAILABLE: "UNAVAILABLE",
}


class _Body(msgspec.Struct, frozen=True):
    message: str = ""
    errors: list[object] = []


def coded[E: SwarmError](request: web.Request, code: str, error: E) -> E:
    """Give the error that a handler is about to raise a code of the specification."""
    request[_CODE] = code
    return error


def error_response(status: int, code: str, text: str) -> web.Response:
    """Return an error response."""
    message = printable_lines(text)
    return json_response(
        {"errors": [{"code": code, "message": message}], "message": message}, status
    )


def in_registry_form(request: web.Request, response: web.StreamResponse) -> web.StreamResponse:
    """Return an error response of the gate or of a handler in the specification's form."""
    body = response.body if isinstance(response, web.Response) else None
    try:
        found = decode_json(body, _Body) if isinstance(body, bytes) else None
    except JsonError:
        found = None
    if found is None or found.errors:
        return response
    code = request.get(_CODE) or _CODES.get(response.status, "UNKNOWN")
    converted = error_response(response.status, code, found.message)
    for name, value in response.headers.items():
        converted.headers.setdefault(name, value)
    return converted
