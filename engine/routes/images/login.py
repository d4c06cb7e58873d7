"""The route /auth: checks a user's password with a registry, for `docker login`."""

from __future__ import annotations

import asyncio

import msgspec
from aiohttp import web

from engine.gate.call import CALL
from engine.gate.policy import Resource
from engine.gate.route import JSON, Route
from engine.gate.targets import (
    DAEMON,
)
from engine.http.requests import json_body, json_response, struct_of
from engine.images.imageaccess import reading_access
from engine.routes.images.distribution import CONNECT_SECONDS_MAX, REGISTRY_SECONDS_MAX
from proto.errors import InvalidError, UnavailableError
from proto.images.references import DEFAULT_DOMAIN, host_of, parse_reference
from proto.objects import RegistryAuth

_CREDENTIALS_BYTES_MAX = 16 * 1024


class _Login(msgspec.Struct, frozen=True):
    """The members of the request that are used."""

    username: str = ""
    password: str = ""
    serveraddress: str = ""
    identitytoken: str = ""
    registrytoken: str = ""


async def log_in(request: web.Request) -> web.StreamResponse:
    """Check the credentials with the registry; they are not stored here."""
    from worker.images.transfer import sources  # noqa: PLC0415 -- loaded on first use

    body = await json_body(request)
    try:
        asked = struct_of(body, _Login)
    except InvalidError:
        # The message of this error could contain the password.
        raise InvalidError("username, password and serveraddress must be strings") from None
    tokens = asked.identitytoken + asked.registrytoken
    if not tokens and (not asked.username or not asked.password):
        raise InvalidError("logging in to a registry requires a username and a password or token")
    if len(asked.username) + len(asked.password) + len(tokens) > _CREDENTIALS_BYTES_MAX:
        raise InvalidError(f"username and password exceed {_CREDENTIALS_BYTES_MAX} bytes")
    domain = registry_domain(asked.serveraddress)
    request[CALL].resource = Resource("registry", name=domain)
    auth = RegistryAuth(
        username=asked.username,
        password=asked.password,
        identity_token=asked.identitytoken,
        registry_token=asked.registrytoken,
    )
    limits = sources.quick_limits(CONNECT_SECONDS_MAX)
    has_host_access = reading_access(request, "registry.login").has_host_access
    try:
        async with asyncio.timeout(REGISTRY_SECONDS_MAX):
            token = await sources.log_in(domain, auth, limits, has_host_access=has_host_access)
    except TimeoutError:
        raise UnavailableError(
            f"the registry {domain} did not respond within {REGISTRY_SECONDS_MAX:.0f} s"
        ) from None
    return json_response({"Status": "Login Succeeded", "IdentityToken": token})


def registry_domain(address: str) -> str:
    """Return `host[:port]` of an address in a client's form, such as `https://index.docker.io/v1/`.

    Raises:
        InvalidError: the text is not the address of a registry.
    """
    domain = host_of(address)
    try:
        reference = parse_reference(f"{domain or DEFAULT_DOMAIN}/image")
    except InvalidError:
        reference = None
    # A name that cannot be a registry's is read as the first part of a path on Docker Hub.
    if reference is None or reference.path not in {"image", "library/image"}:
        raise InvalidError(f"{address[:100]!r} is not a registry: use host.domain or host:port")
    return reference.domain


ROUTES = (Route("POST", "/auth", log_in, "registry.login", DAEMON, body=JSON),)
