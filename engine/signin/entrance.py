"""Authenticates the callers of the HTTPS port: by a token, a browser's session or a certificate.

A browser sends a client certificate with any site's request, so requests that another site has
caused are rejected. Only the UI's files are exempt, since links and identity providers lead there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from http import HTTPStatus

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from engine.convert.signin import WireSession
from engine.gate.call import CALL
from engine.gate.entrances import source_of
from engine.gate.route import Audience, Place
from engine.http.requests import BACKEND, CLOCK, RNG, flag, json_response
from engine.interfaces.principal import PRINCIPAL_HEADER, Principal
from engine.nodes.forwarding.access import (
    checked_caller,
    read_small_body,
    serve_caller,
    shown_identity,
)
from engine.nodes.forwarding.forward import FORWARDED_BY, OBJECT_ID, REPEAT
from engine.signin import browser
from engine.ui.files import PAGES
from manager.control.access.tokens import SESSION_SECONDS, is_token, token_for
from pki.identity import CLIENT_ROLE, CLIENTS, CertificateIdentity
from proto.errors import DeniedError, SwarmError, UnauthorizedError
from proto.ids import NodeID
from proto.objects import ApiToken

REJECTION_SECONDS = 0.5
"""A stranger's request takes at least this long if it fails, or involves the leader without signing
in. That hides why it has failed, and keeps a flood cheap. Meanwhile its connection counts as idle,
so it gives way when the port is full."""

_FACTORS = (1.0, 1.5)
_LIMITED_FACTORS = (2.0, 8.0)
_MANAGERS_HEADERS = (PRINCIPAL_HEADER, FORWARDED_BY, OBJECT_ID, REPEAT)
_INVALID_TOKEN = "the token is not valid: it is wrong, has expired or was revoked"  # noqa: S105
_SESSION = msgspec.json.Decoder(WireSession)
_PAGE_HANDLERS = frozenset(route.handler for route in PAGES)
_RESPONSE_HEADERS = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; frame-ancestors 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
}


async def admit(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Set the request's principal, or reject it."""
    call = request[CALL]
    call.principal = Principal("anonymous", name="anonymous", source=source_of(request))
    if call.route is not None and call.route.handler in _PAGE_HANDLERS:
        return await _serve_stranger(request, handler)
    began = asyncio.get_running_loop().time()
    try:
        response = await _admitted(request, handler)
    except SwarmError as error:
        await _delay_stranger(request, error.http_status, began)
        raise
    if call.route is not None and call.route.is_registry:
        return response  # Each push and pull begins with a 401, which costs nothing.
    is_forwarded = call.route is not None and call.route.place is Place.LEADER
    if is_forwarded or response.status != HTTPStatus.OK:
        await _delay_stranger(request, response.status, began)
    return response


async def _delay_stranger(request: web.Request, status: int, began: float) -> None:
    if request[CALL].principal.kind == "anonymous":
        # The spread keeps the connections of a flood from coming back all at once.
        is_limited = status == HTTPStatus.TOO_MANY_REQUESTS
        factor = request.app[RNG].uniform(*(_LIMITED_FACTORS if is_limited else _FACTORS))
        await asyncio.sleep(began + factor * REJECTION_SECONDS - asyncio.get_running_loop().time())


async def _admitted(request: web.Request, handler: Handler) -> web.StreamResponse:
    route = request[CALL].route
    for name in _MANAGERS_HEADERS:
        if name in request.headers:
            raise DeniedError(f"only a manager may send the header {name}: remove it")
    _check_origin(request)
    audience = Audience.AUTHORIZED if route is None else route.audience
    if audience is Audience.SIGN_IN:
        return await _serve_stranger(request, handler)
    if audience is not Audience.AUTHORIZED:
        raise web.HTTPNotFound  # Nodes use the API port.
    has_header = "Authorization" in request.headers
    csrf_token = browser.csrf_token_in(
        request.headers.get(browser.CSRF_HEADER),
        request.headers.getall("Sec-WebSocket-Protocol", ()),
    )
    if csrf_token is not None and not has_header:
        return await _serve_browser(request, handler, csrf_token)
    identity = None if has_header else shown_identity(request)
    if identity is None and route is not None and route.is_registry:
        from engine.imagestore.registry import entrance  # noqa: PLC0415 -- only with the registry

        return await entrance.admit(request, handler, _serve_holder)
    if has_header:
        return await _serve_token(request, handler)
    if identity is None:
        raise UnauthorizedError(
            "authentication is required: sign in with `swarm context login`, or send an API token "
            "in the header `Authorization: Bearer TOKEN`"
        )
    if identity.role not in CLIENTS:
        raise DeniedError("a node's certificate is not accepted on the HTTPS port")
    return await serve_caller(request, handler, await checked_caller(request))


def _check_origin(request: web.Request) -> None:
    """Reject a request or WebSocket that a page of another origin has made a browser send."""
    own = f"https://{request.host.lower().removesuffix(':443')}"
    is_foreign = request.headers.get("Sec-Fetch-Site", "none") not in {"none", "same-origin"}
    if is_foreign or any(origin.lower() != own for origin in request.headers.getall("Origin", ())):
        raise DeniedError("cross-origin requests are not allowed")


async def _serve_stranger(request: web.Request, handler: Handler) -> web.StreamResponse:
    call = request[CALL]
    call.is_joining = True
    await read_small_body(request)
    response = await handler(request)
    body = response.body if isinstance(response, web.Response) else None
    if response.status == HTTPStatus.CREATED and isinstance(body, bytes):
        # The audit log names who has signed in, also if another manager has verified that.
        session = _SESSION.decode(body)
        call.principal = Principal(
            "user", session.user_i_d, session.user, source_of(request), f"token:{session.i_d}"
        )
        if flag(request, "cookie"):
            cookie, csrf_token = browser.split_token(session.token)
            shown = msgspec.structs.replace(session, token="", c_s_r_f_token=csrf_token)
            response = json_response(shown, HTTPStatus.CREATED)
            response.headers["Set-Cookie"] = browser.set_cookie(
                request.host, cookie, SESSION_SECONDS
            )
    return response


async def _serve_browser(
    request: web.Request, handler: Handler, csrf_token: str
) -> web.StreamResponse:
    call, cookie = request[CALL], request.cookies.get(browser.cookie_name(request.host), "")
    call.is_browser = True
    response = await _serve_text(request, handler, browser.joined_token(cookie, csrf_token))
    is_sign_out = call.route is not None and call.route.action == "session.remove"
    if is_sign_out and response.status == HTTPStatus.NO_CONTENT:
        response.headers["Set-Cookie"] = browser.set_cookie(request.host, "", 0)
    return response


async def _serve_token(request: web.Request, handler: Handler) -> web.StreamResponse:
    headers = request.headers.getall("Authorization")
    scheme, _, text = headers[0].partition(" ")
    if len(headers) > 1 or scheme.lower() != "bearer":
        raise UnauthorizedError("send one header of the form `Authorization: Bearer TOKEN`")
    return await _serve_text(request, handler, text.strip())


async def _serve_text(request: web.Request, handler: Handler, text: str) -> web.StreamResponse:
    backend = request.app[BACKEND]
    if is_token(text) and token_for(backend.control().view(), text) is None:
        await backend.read_barrier()  # Another manager may have just created it.
    return await _serve_holder(request, handler, lambda: token_for(backend.control().view(), text))


async def _serve_holder(
    request: web.Request, handler: Handler, find: Callable[[], ApiToken | None]
) -> web.StreamResponse:
    """Serve the holder of a token, as long as `find` returns its row."""
    token, view = _valid_token(request, find()), request.app[BACKEND].control().view()
    account = view.accounts.get(token.account_id)
    if account is None:
        raise UnauthorizedError(_INVALID_TOKEN)
    request[CALL].principal = Principal(
        "user", account.id, account.name, source_of(request), f"token:{token.id}"
    )
    caller = CertificateIdentity(
        NodeID(token.id), CLIENT_ROLE, view.require_cluster().id, token.expires_at, account.name
    )

    def check() -> None:
        _valid_token(request, find())

    return await serve_caller(request, handler, caller, check)


def _valid_token(request: web.Request, token: ApiToken | None) -> ApiToken:
    if token is None or token.expires_at <= request.app[CLOCK].wall():
        raise UnauthorizedError(_INVALID_TOKEN)
    return token


async def add_web_headers(_request: web.Request, response: web.StreamResponse) -> None:
    """Keep browsers from caching, framing or running a response, unless its handler allows it."""
    for name, value in _RESPONSE_HEADERS.items():
        response.headers.setdefault(name, value)
    if response.status == HTTPStatus.UNAUTHORIZED:
        response.headers.setdefault("WWW-Authenticate", 'Bearer realm="swarm"')
