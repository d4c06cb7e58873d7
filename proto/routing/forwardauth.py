"""The value of the route option `forward-auth`, and the headers that carry an identity. Pure."""

from __future__ import annotations

import re
from typing import NamedTuple

from proto.errors import InvalidError
from proto.parsing.address import PORT_MAX

AUTH_PATH_CHARACTERS_MAX = 1000
AUTH_SECONDS_MAX = 10.0
"""How long an authentication service may be silent."""

AUTH_ROUTE_PREFIX = "auth:"
"""Starts the name of a proxy's internal route to an authentication service."""

IDENTITY_PREFIXES = (
    *("remote-", "x-auth-request-", "x-authentik-"),
    *("x-forwarded-user", "x-forwarded-email", "x-forwarded-groups"),
    *("x-forwarded-preferred-username", "x-forwarded-access-token"),
)
"""A task gets headers whose names start like this only from the authentication service."""

_ADDRESS = re.compile(r"([A-Za-z0-9][\w-]{0,62}):([1-9][0-9]{0,4})(/[\w.~@+/?=&%:-]*)?", re.ASCII)


class AuthAddress(NamedTuple):
    """Where the proxy asks whether to admit a request. The path may have a query."""

    service: str
    port: int
    path: str


def parse_auth_address(text: str) -> AuthAddress:
    """Return the parts of `SERVICE:PORT[/PATH]`, which need no quoting in HAProxy's configuration.

    Raises:
        InvalidError: it has another form. The text is not shown, since a query may hold a key.
    """
    match = _ADDRESS.fullmatch(text)
    if match is None or int(match[2]) > PORT_MAX:
        raise InvalidError(
            "option forward-auth takes SERVICE:PORT[/PATH], such as "
            "authelia:9091/api/authz/forward-auth"
        )
    path = match[3] or "/"
    if len(path) > AUTH_PATH_CHARACTERS_MAX:
        raise InvalidError(
            f"the path of option forward-auth has more than {AUTH_PATH_CHARACTERS_MAX} characters"
        )
    return AuthAddress(match[1], int(match[2]), path)
