"""The route /auth: checks a user's password with a registry, for `docker login`."""

from __future__ import annotations

import asyncio
import tempfile
from pathlib import Path

import msgspec
from aiohttp import web

from engine.gate.route import JSON, Route
from engine.gate.targets import (
    DAEMON,
)
from engine.requests import json_body, json_response
from engine.routes.distribution import REGISTRY_SECONDS_MAX
from proto.errors import InvalidError, UnavailableError
from proto.objects import RegistryAuth
from proto.references import DEFAULT_DOMAIN, host_of, parse_reference
from worker.images.skopeo import check_login

_CREDENTIALS_BYTES_MAX = 16 * 1024


class _Login(msgspec.Struct, frozen=True):
    """The members of the request that are used."""

    username: str = ""
    password: str = ""
    serveraddress: str = ""


async def log_in(request: web.Request) -> web.StreamResponse:
    """Check the credentials with the registry; they are not stored here."""
    try:
        asked = msgspec.convert(await json_body(request), _Login)
    except msgspec.ValidationError:
        # The message of this error could contain the password.
        raise InvalidError("username, password and serveraddress must be strings") from None
    if not asked.username or not asked.password:
        raise InvalidError("logging in to a registry requires a username and a password or token")
    if len(asked.username) + len(asked.password) > _CREDENTIALS_BYTES_MAX:
        raise InvalidError(f"username and password exceed {_CREDENTIALS_BYTES_MAX} bytes")
    domain = registry_domain(asked.serveraddress)
    try:
        async with asyncio.timeout(REGISTRY_SECONDS_MAX):
            with tempfile.TemporaryDirectory(prefix="swarm-registry-") as directory:
                auth = RegistryAuth(username=asked.username, password=asked.password)
                await check_login(domain, auth, Path(directory))
    except TimeoutError:
        raise UnavailableError(
            f"the registry {domain} did not respond within {REGISTRY_SECONDS_MAX:.0f} s"
        ) from None
    return json_response({"Status": "Login Succeeded", "IdentityToken": ""})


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
