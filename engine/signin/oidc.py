"""The client of OpenID Connect providers: the authorization code flow with PKCE.

It contacts only the issuer that an administrator has configured, and the endpoints in that issuer's
discovery document. It follows no redirects.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.parse import quote_plus, urlencode

import aiohttp
import msgspec

from engine.signin import idtokens
from engine.signin.outbound import RESPONSE_BYTES_MAX, talking_to, tls_context
from manager.control.signin.external import ExternalUser
from manager.control.signin.providers import PROVIDERS_MAX, is_https_url, is_loopback_url
from proto.errors import ProviderError, UnauthorizedError
from proto.objects import IdentityProvider
from proto.parsing.json_text import JsonError, decode_json
from proto.text import quoted

CACHE_SECONDS = 300.0
"""For how long a provider's endpoints and keys are remembered."""


class _Discovery(msgspec.Struct, frozen=True):
    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str = ""
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)


class _KeySet(msgspec.Struct, frozen=True):
    keys: tuple[dict[str, Any], ...]


class _Tokens(msgspec.Struct, frozen=True):
    id_token: str = ""
    access_token: str = ""
    error: str = ""


class _Known(NamedTuple):
    provider: IdentityProvider
    until: float
    endpoints: _Discovery
    keys: tuple[dict[str, Any], ...]


class OidcClient:
    """Talks to OIDC providers. Its methods raise `ProviderError` if one fails."""

    def __init__(self) -> None:
        """Begin with an empty cache."""
        self._known: dict[str, _Known] = {}

    async def check(self, provider: IdentityProvider, now: float) -> None:
        """Fetch a provider's endpoints and keys."""
        async with talking_to(provider):
            await self._discover(provider, now, is_fresh=True)

    async def authorization_url(
        self, provider: IdentityProvider, now: float, *, redirect: str, state: str, challenge: str
    ) -> str:
        """Return the page at which the user signs in."""
        async with talking_to(provider):
            page = (await self._discover(provider, now)).endpoints.authorization_endpoint
        query = {
            "response_type": "code",
            "client_id": provider.client_id,
            "scope": " ".join(idtokens.scopes_of(provider)),
            "redirect_uri": redirect,
            "state": state,
            "nonce": idtokens.nonce_of(provider, challenge),
            "code_challenge": challenge,
            "code_challenge_method": "S256",
        }
        return f"{page}{'&' if '?' in page else '?'}{urlencode(query)}"

    async def redeem(
        self, provider: IdentityProvider, now: float, *, redirect: str, code: str, verifier: str
    ) -> ExternalUser:
        """Exchange an authorization code for its user.

        Raises:
            UnauthorizedError: the code or the ID token is not valid.
        """
        async with talking_to(provider):
            known = await self._discover(provider, now)
            form = {"code": code, "redirect_uri": redirect, "code_verifier": verifier}
            tokens = await _exchange(provider, known.endpoints, form)
            claims = idtokens.signed_claims(tokens.id_token, known.keys)
            if claims is None:  # The provider may have a new key.
                known = await self._discover(provider, now, is_fresh=True)
                claims = idtokens.signed_claims(tokens.id_token, known.keys)
            if claims is None:
                raise UnauthorizedError(
                    "sign-in failed: the ID token is not signed by an RSA or EC key of the provider"
                )
            nonce = idtokens.nonce_of(provider, idtokens.challenge_of(verifier))
            idtokens.check_claims(claims, provider, nonce, now)
            is_complete = {provider.username_field, provider.groups_field} <= claims.keys()
            if not is_complete and known.endpoints.userinfo_endpoint:
                claims = await _user_info(provider, known.endpoints, tokens, claims["sub"]) | claims
        return idtokens.user_in(claims, provider)

    async def _discover(
        self, provider: IdentityProvider, now: float, *, is_fresh: bool = False
    ) -> _Known:
        known = self._known.get(provider.id)
        if known and not is_fresh and known.provider == provider and now < known.until:
            return known
        url = f"{provider.url.rstrip('/')}/.well-known/openid-configuration"
        found = await _fetch(provider, url, _Discovery)
        if found.issuer != provider.url:
            raise ProviderError(
                f"{provider.url} calls itself {quoted(found.issuer[:200])}: use that as the issuer"
            )
        used = (found.authorization_endpoint, found.token_endpoint, found.jwks_uri)
        for endpoint in (*used, found.userinfo_endpoint or found.jwks_uri):
            is_local = is_loopback_url(provider.url) and is_loopback_url(endpoint)
            if not is_https_url(endpoint) and not is_local:
                raise ProviderError(f"the endpoint {quoted(endpoint[:200])} is not an HTTPS URL")
        keys = (await _fetch(provider, found.jwks_uri, _KeySet)).keys
        if len(self._known) > PROVIDERS_MAX:  # Some have been removed.
            self._known.clear()
        known = self._known[provider.id] = _Known(provider, now + CACHE_SECONDS, found, keys)
        return known


async def _exchange(
    provider: IdentityProvider, endpoints: _Discovery, given: Mapping[str, str]
) -> _Tokens:
    form, headers = {"grant_type": "authorization_code", **given}, {}
    if provider.secret and "client_secret_basic" in endpoints.token_endpoint_auth_methods_supported:
        # Source: RFC 6749, section 2.3.1.
        pair = f"{quote_plus(provider.client_id)}:{quote_plus(provider.secret)}"
        headers["Authorization"] = f"Basic {base64.b64encode(pair.encode()).decode()}"
    else:
        form["client_id"] = provider.client_id
        form |= {"client_secret": provider.secret} if provider.secret else {}
    tokens = await _fetch(provider, endpoints.token_endpoint, _Tokens, headers=headers, form=form)
    if tokens.error == "invalid_grant":
        raise UnauthorizedError("sign-in failed: the authorization code is wrong, used or expired")
    if not tokens.id_token:
        reason = quoted(tokens.error[:100]) if tokens.error else "no ID token"
        raise ProviderError(f"{endpoints.token_endpoint} has responded with {reason}")
    return tokens


async def _user_info(
    provider: IdentityProvider, endpoints: _Discovery, tokens: _Tokens, subject: str
) -> dict[str, Any]:
    if not (tokens.access_token.isascii() and tokens.access_token.isprintable()):
        raise ProviderError(f"{endpoints.token_endpoint} has sent a malformed access token")
    headers = {"Authorization": f"Bearer {tokens.access_token}"}
    info = await _fetch(provider, endpoints.userinfo_endpoint, dict[str, Any], headers=headers)
    if info.get("sub") != subject:
        raise ProviderError(f"{endpoints.userinfo_endpoint} describes another user")
    return info


async def _fetch[T](
    provider: IdentityProvider,
    url: str,
    wanted: type[T],
    *,
    headers: Mapping[str, str] = {},
    form: Mapping[str, str] | None = None,
) -> T:
    """Get JSON, or post a form, for which OAuth's error responses are results too."""
    errors = () if form is None else (HTTPStatus.BAD_REQUEST, HTTPStatus.UNAUTHORIZED)
    is_https = is_https_url(url)
    try:
        async with (
            aiohttp.ClientSession(trust_env=is_https, auto_decompress=False) as session,
            session.request(
                "GET" if form is None else "POST",
                url,
                data=form,
                headers={"Accept": "application/json", "Accept-Encoding": "identity", **headers},
                ssl=await tls_context(provider) if is_https else True,
                allow_redirects=False,
            ) as response,
        ):
            if response.status not in {HTTPStatus.OK, *errors}:
                raise ProviderError(f"{url} has responded with the status {response.status}")
            body = bytearray()
            async for chunk in response.content.iter_any():
                body += chunk
                if len(body) > RESPONSE_BYTES_MAX:
                    raise ProviderError(f"the response of {url} is too large")
        return decode_json(bytes(body), wanted)
    except JsonError:  # Its message could quote a token.
        raise ProviderError(f"the response of {url} is not the expected JSON") from None
    except OSError:
        raise  # `talking_to` reports it.
    except aiohttp.ClientError as error:
        raise ProviderError(f"cannot reach {url}: {type(error).__name__}") from None
