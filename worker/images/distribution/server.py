"""Sends authenticated requests to one registry or mirror.

The first request is `GET /v2/`, which finds the scheme and the kind of authentication, and which no
registry meters. A token is shared by parallel requests, and renewed when the server rejects it.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from http import HTTPStatus

import aiohttp
import msgspec
import structlog
from yarl import URL

from disk import jobthread
from proto.errors import InvalidError, SwarmError, UnavailableError, reason_of
from proto.images.references import Reference
from proto.objects import RegistryAuth
from worker.images.distribution import auth as auths
from worker.images.distribution import hostconfig
from worker.images.distribution.dns import Resolver
from worker.images.distribution.endpoints import Endpoint, RegistryRules, is_in_networks
from worker.images.distribution.failures import Limits, RequestError, status_failure
from worker.images.distribution.proxies import proxy_for
from worker.images.distribution.transport import (
    Body,
    Confinement,
    ConnectError,
    Transport,
    may_get_credentials,
)

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_ERROR_BYTES_MAX = 64 * 1024
# The registry, and one server to which it redirects.
_CHALLENGERS_MAX = 2
_TOKEN_BYTES_MAX = 1024 * 1024


class Server:
    """One endpoint, during one operation.

    Attributes:
        identity_token: what the token server has offered in place of the password; "" for nothing.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        rules: RegistryRules,
        auth: RegistryAuth | None,
        reference: Reference | None,
        *,
        has_host_access: bool = True,
        actions: str = "",
    ) -> None:
        """Prepare requests.

        Args:
            endpoint: the server.
            rules: this node's settings for registries.
            auth: the caller's credentials.
            reference: what errors name; None for a login.
            has_host_access: whether the node's own addresses and credentials may be used.
            actions: what tokens must allow on the repository, if that is more than `pull`.
        """
        self.endpoint = endpoint
        self._has_host_access = has_host_access
        self._scope = f"repository:{endpoint.repository}:{actions}" if actions else ""
        self.identity_token = ""
        self._rules = rules
        self._auth = auth
        self._reference = reference
        self._transport: Transport | None = None
        self._resolver = Resolver()
        self._is_insecure = endpoint.is_insecure
        self._base: URL | None = None
        self._authorization = ""
        # The scopes of a token with which no request has succeeded yet.
        self._untried_scopes: list[str] | None = None
        self._lock = asyncio.Lock()

    @property
    def transport(self) -> Transport:
        """The connections; they exist once a request has been made."""
        assert self._transport is not None
        return self._transport

    async def close(self) -> None:
        """Close all connections."""
        if self._transport is not None:
            await self._transport.close()

    @asynccontextmanager
    async def request(
        self,
        method: str,
        path: str | URL,
        limits: Limits,
        headers: Mapping[str, str] | None = None,
        *,
        body: Body | None = None,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Provide the successful response to a request; a text `path` is relative to `/v2/`.

        Raises:
            RequestError: there was no response, or it reports an error.
        """
        async with self._preparing():
            base = self._base = self._base or await self._connect(limits)
        url = path if isinstance(path, URL) else URL(f"{base}{path}", encoded=True)
        is_own = may_get_credentials(base, url)
        challengers: set[URL] = set()
        while True:
            sent = self._authorization
            async with self.transport.request(
                method,
                url,
                limits,
                headers=headers,
                authorization=sent if is_own else "",
                body=body,
            ) as response:
                if response.status < HTTPStatus.MULTIPLE_CHOICES:
                    self._untried_scopes = None
                    yield response
                    return
                failure = await self.failure_of(response, limits)
                challenge, origin = _challenge(response), response.url.origin()
            if challenge is None or origin in challengers or len(challengers) >= _CHALLENGERS_MAX:
                raise failure
            challengers.add(origin)
            async with self._preparing():
                if may_get_credentials(base, origin):
                    if self._authorization == sent and self._may_help(challenge):
                        await self._authenticate(challenge, base, limits)
                    is_changed = self._authorization != sent
                elif is_changed := challenge.scheme == "bearer":
                    # A vanity domain redirects to a public registry, which gets no credentials.
                    token = await self._token(challenge, RegistryAuth(), origin, limits)
                    self.transport.anonymous_tokens[origin] = auths.bearer_header(token.value)
            if not is_changed:
                raise failure

    @asynccontextmanager
    async def _preparing(self) -> AsyncIterator[None]:
        """Let one request at a time connect or authenticate, for all of them."""
        async with self._lock:
            try:
                yield
            except RequestError as failure:
                failure.is_before_request = True
                raise

    def _may_help(self, challenge: auths.Challenge) -> bool:
        """Tell whether a new token may be accepted: this one has expired, or lacks a scope."""
        scopes = self._untried_scopes
        return scopes is None or not set(challenge.scope.split()) <= set(scopes)

    async def failure_of(self, response: aiohttp.ClientResponse, limits: Limits) -> RequestError:
        """Read an error response."""
        body = await self.transport.body(response, limits, _ERROR_BYTES_MAX)
        for secret in self._secrets():
            body = body.replace(secret.encode(), b"***")
        retry_after = response.headers.get("Retry-After", "")
        domain = self.endpoint.domain
        return status_failure(response.status, body, retry_after, domain, self._reference)

    def _secrets(self) -> list[str]:
        """Return what a server might repeat in an error message."""
        auth = self._auth or RegistryAuth()
        sent = (self._authorization, auths.basic_header(auth))
        values = [auth.password, auth.identity_token, *(text.partition(" ")[2] for text in sent)]
        # Replacing a very short value would garble the message, and reveal the value by that.
        return [value for value in values if len(value) > len("***") * 2]

    async def _connect(self, limits: Limits) -> URL:
        """Find the URL of the API, and authenticate if the server asks for it."""
        endpoint = self.endpoint
        try:
            secure = URL(f"https://{endpoint.authority}{endpoint.base_path}/v2/")
        except ValueError:
            error = InvalidError(f"{endpoint.domain} is not a valid address of a registry")
            raise RequestError(error) from None
        if self._transport is None:
            self._is_insecure = await is_insecure(endpoint, self._rules, self._resolver, limits)
            tls = await jobthread.begin(
                partial(hostconfig.tls_context, endpoint.domain, is_insecure=self._is_insecure)
            )
            confinement = None
            if not self._has_host_access:
                confinement = Confinement(secure, self._rules.is_configured(endpoint))
            self._transport = Transport(endpoint.domain, self._resolver, tls, confinement)
        base = secure
        try:
            challenge = await self._ping(base, limits)
        except ConnectError as failure:
            # With a port in the name, plain HTTP would wait for the same silent socket.
            is_hopeless = failure.is_timeout and secure.explicit_port is not None
            if not self._is_insecure or is_hopeless:
                raise
            base = URL(f"http://{endpoint.authority}{endpoint.base_path}/v2/")
            challenge = await self._ping(base, limits)
        if challenge is not None:
            # The ping names no repository, so its scope means nothing. GHCR's is a placeholder,
            # for which its token server denies the whole request.
            await self._authenticate(msgspec.structs.replace(challenge, scope=""), base, limits)
        return base

    async def _ping(self, base: URL, limits: Limits) -> auths.Challenge | None:
        async with self.transport.request("GET", base, limits) as response:
            failure = await self.failure_of(response, limits)
            if failure.is_temporary:
                raise failure
            return _challenge(response) if may_get_credentials(base, response.url) else None

    async def _authenticate(self, challenge: auths.Challenge, base: URL, limits: Limits) -> None:
        if self._scope:
            challenge = msgspec.structs.replace(challenge, scope=f"{challenge.scope} {self._scope}")
        if self._auth is None and self._rules.credential_helpers and self._has_host_access:
            helpers, domain = self._rules.credential_helpers, self.endpoint.domain
            try:
                self._auth = await jobthread.begin(
                    partial(hostconfig.helper_credentials, helpers, domain)
                )
            except SwarmError as error:
                raise RequestError(error) from None
        auth = self._auth or RegistryAuth()
        if auth.registry_token:
            self._authorization = auths.bearer_header(auth.registry_token)
        elif challenge.scheme == "bearer":
            token = await self._token(challenge, auth, base, limits)
            self._untried_scopes = auths.scopes_of(challenge, self.endpoint.repository)
            self.identity_token = token.refresh_token or ""
            self._authorization = auths.bearer_header(token.value)
        elif auth.username:
            self._authorization = auths.basic_header(auth)

    async def _token(
        self, challenge: auths.Challenge, auth: RegistryAuth, base: URL, limits: Limits
    ) -> auths.Token:
        realm, repository = self.transport.url_of(challenge.realm, base), self.endpoint.repository
        if auth.identity_token:
            form = auths.refresh_form(challenge, repository, auth)
            request = self.transport.request("POST", realm, limits, form=form)
        else:
            request = self.transport.request(
                "GET",
                realm.extend_query(auths.token_query(challenge, repository, auth)),
                limits,
                authorization=auths.basic_header(auth) if auth.username else "",
            )
        async with request as response:
            if response.status == HTTPStatus.NOT_FOUND:
                message = f"the token server of the registry {self.endpoint.domain} responded"
                error = UnavailableError(f"{message} with 404 Not Found")
                raise RequestError(error, status=response.status)
            if response.status >= HTTPStatus.MULTIPLE_CHOICES:
                raise await self.failure_of(response, limits)
            body = await self.transport.body(response, limits, _TOKEN_BYTES_MAX)
        try:
            return auths.token_of(body, self.endpoint.domain)
        except SwarmError as error:
            raise RequestError(error) from None


async def is_insecure(
    endpoint: Endpoint, rules: RegistryRules, resolver: Resolver, limits: Limits
) -> bool:
    """Tell whether a server needs no valid certificate, by its name or by its addresses.

    Raises:
        RequestError: its name cannot be resolved, and no proxy would do that.
    """
    url = URL(f"https://{endpoint.authority}")
    is_proxied = proxy_for(url, os.environ) is not None
    if endpoint.is_insecure or (is_proxied and not rules.insecure_networks):
        return endpoint.is_insecure
    try:
        async with asyncio.timeout(limits.connect_seconds):
            found = await resolver.addresses(url.raw_host or "")
    except (OSError, UnicodeError) as error:
        reason = getattr(error, "strerror", None) or reason_of(error)
        if is_proxied:
            log.debug("registry_lookup_failed", registry=endpoint.domain, error=reason)
            return False
        message = f"cannot reach the registry {endpoint.domain}: DNS lookup failed: {reason}"
        raise ConnectError(message) from None
    return is_in_networks((address for _, address in found), rules.insecure_networks)


def _challenge(response: aiohttp.ClientResponse) -> auths.Challenge | None:
    if response.status != HTTPStatus.UNAUTHORIZED:
        return None
    return auths.challenge_of(response.headers.getall("WWW-Authenticate", ()))
