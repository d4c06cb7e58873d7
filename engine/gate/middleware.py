"""The middleware of all requests: API versions, errors as JSON, headers and the access log."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from functools import lru_cache
from http import HTTPStatus

import structlog
from aiohttp import web
from aiohttp.typedefs import Handler

from engine.gate.call import CALL, declared
from engine.http.monitoring.figures import API_FIGURES
from engine.http.requests import (
    BODY_BYTES_MAX,
    CALLER,
    FRESHNESS,
    HEADERS,
    NO_NULL,
    PEERS,
    STALE,
    backend_of,
    json_response,
)
from proto.errors import (
    ConsequencesError,
    InvalidError,
    LockedError,
    NotImplementedYetError,
    NotLeaderError,
    SwarmError,
    UnavailableError,
)
from proto.sessions.managerlist import MANAGERS_HEADER
from proto.sessions.staleness import STALE_DISK
from proto.text import printable_lines

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# The first parts of paths of Docker's Engine that this version does not serve, or not completely,
# and what they are for.
_UNSERVED = {
    "containers": "this command on containers",
    "plugins": "plugins",
    "volumes": "this command on volumes",
}


# This header tells a manager that has forwarded a request whether it may repeat the request.
REFUSAL = "Swarm-Refusal"
NOT_LEADER = "not-leader"
UNKNOWN = "unknown"
# Source: RFC 7234, 5.5.1.
STALE_WARNING = '110 swarm "Response is Stale"'


@web.middleware
async def errors_as_json(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Turn every error into `{"message": …}`. Unexpected errors are logged and not shown."""
    try:
        return await handler(request)
    except ConsequencesError as error:
        body = {"message": printable_lines(error.message), "Consequences": error.consequences}
        return json_response(body, error.http_status)
    except SwarmError as error:
        answer = _refusal_response(error.message, error.http_status)
        if CALLER in request and (refusal := _refusal_of(error)):
            answer.headers[REFUSAL] = refusal
        return answer
    except web.HTTPException as error:
        return _http_error(request, error)
    except ConnectionResetError:
        raise  # The client has closed the connection, so no answer is needed.
    except Exception:
        log.exception("request_failed", method=request.method, path=request.path)
        if API_FIGURES in request.app:
            request.app[API_FIGURES].crashes += 1
        message = "the request failed because of an unexpected error: see the daemon's log"
        return json_response({"message": message}, 500)


def check_address(request: web.Request) -> None:
    """Reject a path or query with a null character."""
    if "%00" in request.raw_path:
        raise InvalidError(f"the request URL {NO_NULL}")


def _http_error(request: web.Request, error: web.HTTPException) -> web.Response:
    if isinstance(error, web.HTTPRequestEntityTooLarge):
        route = request[CALL].route if CALL in request else None
        limit = BODY_BYTES_MAX if route is None else route.body.bytes_max
        message = f"the request body is larger than {limit} bytes"
        return json_response({"message": message}, error.status)
    if isinstance(error, web.HTTPNotFound | web.HTTPMethodNotAllowed):
        what = _UNSERVED.get(_first_part(request.path))
        if what is not None:
            refusal = NotImplementedYetError(f"{what}: not supported by this version of Swarm")
            return _refusal_response(refusal.message, refusal.http_status)
        return json_response({"message": "page not found"}, web.HTTPNotFound.status_code)
    return json_response({"message": error.reason}, error.status)


def _refusal_response(message: str, status: int) -> web.Response:
    """Return an error response. The message may quote text from a client, so it is escaped."""
    return json_response({"message": printable_lines(message)}, status)


def _refusal_of(error: SwarmError) -> str:
    match error:
        case NotLeaderError():
            return NOT_LEADER
        case LockedError():
            return ""
        case UnavailableError():
            return UNKNOWN
        case _:
            return ""


def unversioned(path: str) -> str:
    """Return a request's path without the API's version at its beginning."""
    parts = path.strip("/").split("/")
    if parts[0].startswith("v1."):
        parts = parts[1:]
    return "/" + "/".join(parts)


def _first_part(path: str) -> str:
    return unversioned(path).strip("/").split("/")[0]


@web.middleware
async def linearized(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Make reads linearizable: on any manager they show everything that was committed before.

    Without a majority of the managers, or if an election takes too long, the answer is this
    manager's own state, with a header that says that it may be stale. With `?consistency=stale` a
    client gets this at once.
    """
    is_read = declared(request).consistency.is_linearized
    if not is_read or request.query.get("consistency") == "stale":
        return await handler(request)
    request[STALE] = not await request.app[FRESHNESS].is_fresh(backend_of(request))
    return await handler(request)


@web.middleware
async def access_logged(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Count each request, and log it at the level debug, without its query, headers and body."""
    loop = asyncio.get_running_loop()
    start = loop.time()
    response = await handler(request)
    seconds = loop.time() - start
    request.app[API_FIGURES].note(request, response, seconds)
    if _logs_debug(structlog.get_config()["wrapper_class"]):
        log.debug(
            "request_served",
            method=request.method,
            path=request.path,
            status=response.status,
            seconds=round(seconds, 6),
        )
    return response


@lru_cache(maxsize=1)
def _logs_debug(_wrapper_class: type) -> bool:
    """Ask once for each log level, which has its own class: each use of `log` builds a logger."""
    return bool(log.is_enabled_for(logging.DEBUG))


def _has_disk_fault(request: web.Request) -> bool:
    peers = request.app[PEERS]
    return peers is not None and backend_of(request).is_manager and bool(peers.quorum().disk_fault)


def _add_managers(request: web.Request, response: web.StreamResponse) -> None:
    call, backend = request.get(CALL), backend_of(request)
    is_known = call is not None and call.is_admitted and call.principal.kind != "anonymous"
    if is_known and backend.is_manager and response.status < HTTPStatus.BAD_REQUEST:
        from engine.gate.managerlist import list_managers  # noqa: PLC0415 -- only for contexts

        # This request may have ended the manager, as `swarm leave` does.
        with contextlib.suppress(SwarmError):
            found = list_managers(backend.control().view(), backend.node_id)
            response.headers[MANAGERS_HEADER] = found.format()


async def add_headers(request: web.Request, response: web.StreamResponse) -> None:
    """Add the headers with the API's version and the server's features to every response."""
    response.headers.update(request.app[HEADERS])
    if request.get(STALE):
        response.headers["Warning"] = STALE_DISK if _has_disk_fault(request) else STALE_WARNING
    if MANAGERS_HEADER in request.headers:
        _add_managers(request, response)
    if "Upgrade" in request.headers and response.status != HTTPStatus.SWITCHING_PROTOCOLS:
        # What the client has sent since may be input and no request; see `earlyinput`.
        response.force_close()
        response.headers["Connection"] = "close"
