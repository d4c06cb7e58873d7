"""Authenticates the registry's clients on the HTTPS port, and hands out their tokens."""

from __future__ import annotations

import asyncio
import base64
import re
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import NamedTuple

from aiohttp import web
from aiohttp.typedefs import Handler

from engine.gate.call import CALL, declared
from engine.http.feature_state import SHARED
from engine.http.requests import BACKEND, CLOCK, FRESHNESS, json_response
from engine.imagestore.registry import tokens
from engine.imagestore.registry.context import PARENT_TOKEN, READABLE_SCOPES
from engine.imagestore.registry.errors import error_response
from engine.imagestore.registry.passwords import Passwords
from engine.internode.tls import HEAD_SECONDS_MAX
from gotext.timestamps import rfc3339
from manager.control.access.tokens import is_token, token_for
from manager.store.images.repositories import repository_name
from proto.errors import PreconditionError, UnauthorizedError, UnavailableError
from proto.objects import ApiToken

TOKEN_PATH = "/v2/token"  # noqa: S105 -- a path
ADMISSION_SECONDS_MAX = HEAD_SECONDS_MAX - 3
"""The port closes a new connection whose caller is not known in time, so this answers before."""

_HOST = re.compile(r"[\w.:\[\]-]{1,300}", re.ASCII)
_NAME = re.compile(r"[\w./-]{1,300}", re.ASCII)

ServeToken = Callable[
    [web.Request, Handler, Callable[[], ApiToken | None]], Awaitable[web.StreamResponse]
]


class _Proof(NamedTuple):
    """What a caller has shown: an API token or session, and the claims that narrow it."""

    parent: ApiToken
    claims: tokens.Claims | None = None


async def admit(request: web.Request, handler: Handler, serve: ServeToken) -> web.StreamResponse:
    """Serve a request without a client certificate; `serve` does it for the holder of a token.

    Raises:
        UnauthorizedError: a password or an API token is wrong.
        UnavailableError: this manager cannot verify the caller.
    """
    deadline = asyncio.timeout(ADMISSION_SECONDS_MAX)

    async def admitted(request: web.Request) -> web.StreamResponse:
        deadline.reschedule(None)
        return await handler(request)

    try:
        async with deadline:
            return await _admit(request, admitted, serve)
    except TimeoutError:
        if not deadline.expired():
            raise
        raise UnavailableError(
            "this manager cannot reach the leader to verify your credentials: try another one"
        ) from None


async def _admit(request: web.Request, handler: Handler, serve: ServeToken) -> web.StreamResponse:
    headers = request.headers.getall("Authorization", ())
    scheme, _, text = (headers[0] if len(headers) == 1 else "").partition(" ")
    scheme, text = scheme.lower(), text.strip()
    if not headers or (scheme, text) == ("bearer", tokens.ANONYMOUS):
        return await _serve_anonymous(request, handler, has_token=bool(headers))
    if scheme == "basic":
        proof = _Proof(await _by_password(request, text))
    elif scheme == "bearer" and not text.startswith(tokens.PREFIX):
        proof = _Proof(await _api_token(request, text))
    elif scheme != "bearer" or (found := await _registry_token(request, text)) is None:
        return challenge(request, "the token is not valid, or has expired", "invalid_token")
    else:
        proof = found
    if proof.claims is None:
        request[PARENT_TOKEN] = proof.parent
    elif declared(request).path == TOKEN_PATH or not proof.claims.covers(_needed_scope(request)):
        return challenge(request, "the token is for another scope", "insufficient_scope")
    else:
        request[READABLE_SCOPES] = proof.claims
    return await serve(
        request, handler, lambda: request.app[BACKEND].control().view().tokens.get(proof.parent.id)
    )


async def _serve_anonymous(
    request: web.Request, handler: Handler, *, has_token: bool
) -> web.StreamResponse:
    """Let anybody get an anonymous token, and read the public repositories."""
    route, backend = declared(request), request.app[BACKEND]
    # Clients learn of the token server from the 401 for `/v2/`.
    is_open = route.path == TOKEN_PATH or (route.path == "/v2/" and has_token)
    if route.action == "repo.pull":
        name = repository_name(request.match_info["name"])
        if name not in backend.control().view().repositories:
            await request.app[FRESHNESS].is_fresh(backend)
        repository = backend.control().view().repositories.get(name)
        is_open = repository is not None and repository.is_public
    if not is_open or request.body_exists:
        return challenge(request, "authentication required: use docker login")
    request[CALL].is_joining = True  # The gate then leaves all decisions to the handler.
    return await handler(request)


async def _by_password(request: web.Request, text: str) -> ApiToken:
    try:
        name, _, password = base64.b64decode(text, validate=True).decode().partition(":")
    except ValueError:
        raise UnauthorizedError(
            "the header Authorization is not valid Basic authentication"
        ) from None
    if is_token(password.strip()):
        return await _api_token(request, password.strip())
    return await request.app[SHARED].get(Passwords).session(request, name, password)


async def _api_token(request: web.Request, text: str) -> ApiToken:
    backend = request.app[BACKEND]
    if is_token(text) and token_for(backend.control().view(), text) is None:
        await backend.read_barrier()  # Another manager may have just created it.
    token = token_for(backend.control().view(), text)
    if token is None:
        raise UnauthorizedError(
            "the API token is not valid: it is wrong, has expired or was revoked"
        )
    return token


async def _registry_token(request: web.Request, text: str) -> _Proof | None:
    backend, now = request.app[BACKEND], request.app[CLOCK].wall()
    if tokens.verified(backend.control().view(), text, now) is None:
        await request.app[FRESHNESS].is_fresh(backend)  # Its session may be new.
    view = backend.control().view()
    claims = tokens.verified(view, text, now)
    parent = None if claims is None else view.tokens.get(claims.token_id)
    return None if parent is None or parent.expires_at <= now else _Proof(parent, claims)


def _needed_scope(request: web.Request) -> str:
    route = declared(request)
    if "name" not in request.match_info:
        return tokens.CATALOG if route.action == "repo.list" else ""
    name = repository_name(request.match_info["name"])
    return tokens.scope_of(name, is_write=route.action != "repo.pull")


def challenge(request: web.Request, message: str, error: str = "") -> web.Response:
    """Return a 401 that tells the client where to get a token, and for which scope."""
    response = error_response(HTTPStatus.UNAUTHORIZED, "UNAUTHORIZED", message)
    host = request.host if _HOST.fullmatch(request.host) else "localhost"
    members = {"realm": f"https://{host}{TOKEN_PATH}", "service": "swarm"}
    if _NAME.fullmatch(request.match_info.get("name", "-")):
        members["scope"] = _needed_scope(request)
    members["error"] = error
    text = ",".join(f'{name}="{value}"' for name, value in members.items() if value)
    response.headers["WWW-Authenticate"] = f"Bearer {text}"
    return response


async def ping(request: web.Request) -> web.StreamResponse:
    """Confirm that this is a registry, and that the caller is known."""
    request.app[BACKEND].control()  # This raises on a node that is not a manager.
    return json_response({})


async def issue_token(request: web.Request) -> web.StreamResponse:
    """Return a token for the scopes that the client asks for."""
    parent, now = request.get(PARENT_TOKEN), request.app[CLOCK].wall()
    if parent is None and request[CALL].principal.kind != "anonymous":
        raise PreconditionError("a caller with a certificate, or on the socket, needs no token")
    scopes = tokens.scopes_in(request.query.getall("scope", ()))
    text = tokens.ANONYMOUS if parent is None else tokens.issue(parent, scopes, now)
    body = {"token": text, "access_token": text, "expires_in": tokens.TOKEN_SECONDS}
    return json_response({**body, "issued_at": rfc3339(now)})
