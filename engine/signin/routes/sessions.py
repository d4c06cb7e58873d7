"""Signing in and out. The leader verifies all sign-ins, so the rate limits are the cluster's."""

from __future__ import annotations

import contextlib
import re
import unicodedata
from collections.abc import Iterator
from urllib.parse import urlsplit

import structlog
from aiohttp import web

from engine.convert import signin as wire
from engine.gate.call import CALL, principal_of
from engine.gate.credentials.passwords import PASSWORD_CHARACTERS_MAX, hash_password
from engine.gate.policy import Resource
from engine.http.feature_state import SHARED
from engine.http.requests import (
    CLOCK,
    PEERS,
    RNG,
    attempt_of,
    backend_of,
    body_decoder,
    json_response,
)
from engine.interfaces.principal import Principal
from engine.signin.outbound import talking_to
from engine.signin.routes.proofs import (
    USERNAME_CHARACTERS_MAX,
    attempt,
    code_attempt,
    oidc_client_of,
    proved,
)
from gotext.timestamps import rfc3339
from manager.certificates.webport import web_anchor_pem
from manager.control.access.tokens import NewToken, remove_token
from manager.control.signin import logins
from manager.control.signin.external import ExternalUser, sign_in_external
from manager.control.signin.providers import find_provider, is_https_url, is_loopback_url
from manager.control.signin.setup import check_setup, complete_setup, has_administrator
from manager.control.signin.web import operator_anchor_pem
from manager.store import Transaction, View
from proto.access.signin import UI_CALLBACK_PATH
from proto.errors import (
    DeniedError,
    InvalidError,
    PreconditionError,
    ProviderError,
    TooManyRequestsError,
    UnauthorizedError,
    UnavailableError,
)
from proto.ids import new_id
from proto.objects import ApiToken, ClientCertificate, IdentityProvider, root_certificates_pem
from proto.world import get_world

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

PROVIDER_CALLS_MAX = 16
"""How many sign-ins may wait for providers. Callers with recent failures get half of that."""
_SUSPECT_PENALTY = 10.0
# Source: RFC 7636, section 4.1; a challenge and a state fit too.
_RANDOM_TEXT = re.compile(r"[A-Za-z0-9._~-]{43,128}")


def _view_for_stranger(request: web.Request) -> View:
    """Return the state, unless the request has come by another way than the HTTPS port."""
    view = backend_of(request).control().view()
    if principal_of(request).kind != "anonymous" or view.web_settings is None:
        raise PreconditionError(
            "users sign in on the HTTPS port; an administrator opens it with: swarm web enable"
        )
    return view


async def options(request: web.Request) -> web.StreamResponse:
    """Return what a client needs before it signs in. Load balancers use it as a health check."""
    view, peers = _view_for_stranger(request), request.app[PEERS]
    if peers is not None and peers.is_majority_lost:
        raise UnavailableError("this manager has no quorum: use another one, or try again later")
    anchors = operator_anchor_pem(view.web_settings) or root_certificates_pem(
        view.require_cluster()
    )
    host = request.host.lower().partition(":")[0]
    if view.web_settings and view.web_settings.certificate_host == host:
        anchors = web_anchor_pem(view, request.app[CLOCK].wall()) or anchors
    rows = sorted(view.providers, key=lambda row: row.name)
    choices = tuple(wire.WireChoice(row.name, row.kind) for row in rows)
    needs_setup = bool(view.web_settings and view.web_settings.setup_digest)
    return json_response(
        wire.WireSignInOptions(anchors, choices, needs_setup and not has_administrator(view))
    )


class ProviderCalls:
    """How many sign-ins are waiting for an identity provider."""

    count = 0


@contextlib.contextmanager
def _asking(request: web.Request, provider: IdentityProvider, penalty: float) -> Iterator[None]:
    """Limit the calls to providers, and keep the details of a failure from strangers."""
    calls = request.app[SHARED].get(ProviderCalls)
    if calls.count >= PROVIDER_CALLS_MAX // (2 if penalty > _SUSPECT_PENALTY else 1):
        raise TooManyRequestsError("too many sign-ins are in progress: try again in a moment")
    calls.count += 1
    try:
        yield
    except ProviderError as error:
        log.warning("provider_failed", provider=provider.name, error=error.message)
        raise ProviderError(
            f"the identity provider {provider.name} is not available: see the leader's log"
        ) from None
    finally:
        calls.count -= 1


def _check_flow(redirect: str, **texts: str) -> None:
    # The provider accepts only the hosts that are registered with it.
    is_ui = is_https_url(redirect) and urlsplit(redirect)[2:4] == (UI_CALLBACK_PATH, "")
    if not is_ui and not is_loopback_url(redirect):
        raise InvalidError(
            "the redirect URI must be an http:// URL with a loopback address, or an https:// URL "
            f"with the path {UI_CALLBACK_PATH}"
        )
    for name, text in texts.items():
        if not _RANDOM_TEXT.fullmatch(text):
            raise InvalidError(f"the {name} must have 43 to 128 URL-safe characters")


async def authorize(request: web.Request) -> web.StreamResponse:
    """Return the page of an OIDC provider at which the user signs in."""
    asked = await body_decoder(wire.WireAuthorization)(request)
    provider = find_provider(_view_for_stranger(request), asked.provider)
    if provider.kind != "oidc":
        raise InvalidError(f"{provider.name} is not an OIDC provider: sign in with a password")
    _check_flow(asked.redirect_u_r_i, state=asked.state, challenge=asked.code_challenge)
    with attempt(request, "") as penalty, _asking(request, provider, penalty):
        url = await oidc_client_of(request).authorization_url(
            provider,
            request.app[CLOCK].wall(),
            redirect=asked.redirect_u_r_i,
            state=asked.state,
            challenge=asked.code_challenge,
        )
    return json_response(wire.WireAuthorizationPage(url))


async def create(request: web.Request) -> web.StreamResponse:
    """Sign a user in."""
    asked, view = await body_decoder(wire.WireSignIn)(request), _view_for_stranger(request)
    rng, control = request.app[RNG], backend_of(request).control().signin
    new = NewToken.drawn(attempt_of(request).object_id or new_id(rng), get_world().secure_rng)
    if asked.provider:
        session = await _with_provider(request, find_provider(view, asked.provider), asked, new)
    else:
        with attempt(request, asked.username or "-") as penalty:
            account = logins.password_account(view, asked.username)
            account = await proved(account, asked.password, penalty)
            with code_attempt(request, account, asked.code):
                session = await control.commit(logins.sign_in, account, asked.code, new)
    return _signed_in(request, session, new)


async def set_up(request: web.Request) -> web.StreamResponse:
    """Create the first administrator for whoever has the setup link, and sign them in."""
    asked, view = await body_decoder(wire.WireSetup)(request), _view_for_stranger(request)
    rng, control = request.app[RNG], backend_of(request).control().signin
    with attempt(request, ""):
        check_setup(view, asked.token, request.app[CLOCK].wall())
    new, password_hash = (
        NewToken.drawn(new_id(rng), get_world().secure_rng),
        await hash_password(asked.password),
    )
    session = await control.commit(
        complete_setup, asked.token, asked.username, password_hash, new, account_id=new_id(rng)
    )
    return _signed_in(request, session, new)


def _signed_in(request: web.Request, session: ApiToken, new: NewToken) -> web.Response:
    view, call = backend_of(request).control().signin.view(), request[CALL]
    user = view.accounts.get(session.account_id)
    if user is None:  # It was removed at this moment.
        raise UnauthorizedError(logins.WRONG_PASSWORD)
    call.principal = Principal("user", user.id, user.name, call.principal.source, f"token:{new.id}")
    call.resource = Resource("session", new.id, user.name)
    until = rfc3339(user.verified_until) if user.provider_id else None
    expiry = rfc3339(session.expires_at)
    return json_response(wire.WireSession(new.id, new.text, user.name, user.id, expiry, until), 201)


async def _with_provider(
    request: web.Request, provider: IdentityProvider, asked: wire.WireSignIn, new: NewToken
) -> ApiToken:
    is_ldap = provider.kind == "ldap"
    # Servers compare names in this form, so its spellings have to share one rate limit.
    name = unicodedata.normalize("NFKC", asked.username[: USERNAME_CHARACTERS_MAX + 1]) or "-"
    with attempt(request, name if is_ldap else "", provider.id) as penalty:
        with _asking(request, provider, penalty):
            user = await (
                _by_ldap(provider, asked) if is_ldap else _by_oidc(request, provider, asked)
            )
        control, account_id = backend_of(request).control().signin, new_id(request.app[RNG])
        session = await control.commit(sign_in_external, provider, user, new, account_id)
        if session is None:
            raise DeniedError(f"access denied: you are in no group that {provider.name} allows")
    return session


async def _by_ldap(provider: IdentityProvider, asked: wire.WireSignIn) -> ExternalUser:
    from engine.signin.ldap import connected  # noqa: PLC0415 -- only with an LDAP provider

    user, name, password = None, asked.username, asked.password
    is_name = 0 < len(name) <= USERNAME_CHARACTERS_MAX and name.isprintable()
    if is_name and 0 < len(password) <= PASSWORD_CHARACTERS_MAX:
        async with connected(provider) as directory, talking_to(provider):
            user = await directory.sign_in(name, password)
    if user is None:
        raise UnauthorizedError(logins.WRONG_PASSWORD)
    return user


async def _by_oidc(
    request: web.Request, provider: IdentityProvider, asked: wire.WireSignIn
) -> ExternalUser:
    if not asked.code:
        raise InvalidError(f"{provider.name} is an OIDC provider: sign in with a browser")
    _check_flow(asked.redirect_u_r_i, verifier=asked.code_verifier)
    return await oidc_client_of(request).redeem(
        provider,
        request.app[CLOCK].wall(),
        redirect=asked.redirect_u_r_i,
        code=asked.code,
        verifier=asked.code_verifier,
    )


async def remove(request: web.Request) -> web.StreamResponse:
    """Revoke the credential of this request."""
    kind, _, row_id = principal_of(request).credential.partition(":")
    if kind not in {"token", "client"}:
        raise PreconditionError("this request has no user's token or certificate to revoke")

    def revoke(tx: Transaction) -> None:
        if kind == "token" and (token := tx.tokens.get(row_id)):
            remove_token(tx, token)
        elif kind == "client" and row_id in tx.clients:
            tx.delete(ClientCertificate, row_id)

    await backend_of(request).control().signin.commit(revoke)
    return web.Response(status=204)
