"""Reads a registry's challenges, and builds the requests that answer them. Pure.

Source: the distribution project's "Token Authentication Specification" and "OAuth2 Token
Authentication"; RFC 9110, section 11.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable
from typing import override

import msgspec

from proto.errors import InvalidError, UnavailableError
from proto.objects import RegistryAuth
from proto.parsing.json_text import JsonError, decode_json

_CLIENT_ID = "docker"
_PART = re.compile(r'([\w.-]+)(?:\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s,]*)))?')
_HEADER_VALUE = re.compile(r"[\x21-\x7e]+")


class Challenge(msgspec.Struct, frozen=True):
    """How a registry wants to be authenticated to: `scheme` is `bearer` or `basic`."""

    scheme: str
    realm: str = ""
    service: str = ""
    scope: str = ""


class Token(msgspec.Struct, frozen=True):
    """The response of a token server."""

    token: str | None = None
    access_token: str | None = None
    refresh_token: str | None = None

    @property
    def value(self) -> str:
        """The token for requests, which has two names."""
        return self.access_token or self.token or ""

    @override
    def __repr__(self) -> str:
        """Hide the tokens."""
        return "Token(hidden)"


def challenge_of(headers: Iterable[str]) -> Challenge | None:
    """Return the best supported challenge in the values of WWW-Authenticate, if there is one."""
    offered: dict[str, dict[str, str]] = {}
    parameters: dict[str, str] = {}
    for part in _PART.finditer(", ".join(headers)):
        name, quoted, bare = part.groups()
        if quoted is None and bare is None:
            parameters = offered.setdefault(name.lower(), {})
        else:
            parameters[name.lower()] = bare or re.sub(r"\\(.)", r"\1", quoted or "")
    for scheme in ("bearer", "basic"):
        if (found := offered.get(scheme)) is not None:
            return Challenge(scheme, *(found.get(key, "") for key in ("realm", "service", "scope")))
    return None


def basic_header(auth: RegistryAuth) -> str:
    """Return the value of Authorization for a user name and password."""
    return "Basic " + base64.b64encode(f"{auth.username}:{auth.password}".encode()).decode()


def bearer_header(token: str) -> str:
    """Return the value of Authorization for a token.

    Raises:
        InvalidError: the token cannot be sent in a header.
    """
    if not _HEADER_VALUE.fullmatch(token.strip()):
        raise InvalidError("the registry token contains characters that are not valid in a token")
    return f"Bearer {token.strip()}"


def token_query(challenge: Challenge, repository: str, auth: RegistryAuth) -> list[tuple[str, str]]:
    """Return the query of a GET that asks for a token; `repository` is "" for a login."""
    query = [("service", challenge.service)] if challenge.service else []
    query += [("scope", scope) for scope in scopes_of(challenge, repository)]
    if auth.username:
        query.append(("account", auth.username))
    if not repository:
        query += [("client_id", _CLIENT_ID), ("offline_token", "true")]
    return query


def refresh_form(challenge: Challenge, repository: str, auth: RegistryAuth) -> dict[str, str]:
    """Return the form of a POST that exchanges an identity token for an access token."""
    return {
        "grant_type": "refresh_token",
        "refresh_token": auth.identity_token,
        "client_id": _CLIENT_ID,
        "service": challenge.service,
        "scope": " ".join(scopes_of(challenge, repository)),
    }


def token_of(body: bytes, domain: str) -> Token:
    """Read a token server's response.

    Raises:
        UnavailableError: it has no token.
    """
    try:
        token = decode_json(body, Token)
    except JsonError:
        token = Token()
    if not token.value:
        raise UnavailableError(f"the token server of the registry {domain} sent no token")
    return token


def scopes_of(challenge: Challenge, repository: str) -> list[str]:
    """Return the scopes to ask for: the repository's, and those that the registry names."""
    own = [f"repository:{repository}:pull"] if repository else []
    return list(dict.fromkeys([*own, *challenge.scope.split()]))
