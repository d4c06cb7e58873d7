"""The session of a browser: its token is split between a cookie and a CSRF token. Pure.

A browser sends a host's cookies to all of its ports, so a service that is published on a manager's
address receives them too. Therefore the cookie has only half of the token's secret. The page keeps
the other half, which no other origin can read, and sends it in a header, which no other origin can
set. A script that is injected into the page cannot read the cookie.
"""

from __future__ import annotations

from collections.abc import Iterable

from proto.errors import UnauthorizedError

CSRF_HEADER = "Swarm-CSRF-Token"
CSRF_PROTOCOL_PREFIX = "csrf."
"""A WebSocket cannot have headers, so it offers the CSRF token as a subprotocol."""

_CSRF_CHARACTERS = 32  # 128 of the secret's 256 bits
_ATTRIBUTES = "Path=/; Secure; HttpOnly; SameSite=Strict"


def cookie_name(host: str) -> str:
    """Return the cookie's name for a Host header; the ports of a host may be different clusters."""
    port = host.rpartition(":")[2]
    is_port = port.isascii() and port.isdigit() and port != "443"
    return f"__Host-swarm-{port}" if is_port else "__Host-swarm"


def split_token(token: str) -> tuple[str, str]:
    """Return the cookie's value and the CSRF token of a session."""
    return token[:-_CSRF_CHARACTERS], token[-_CSRF_CHARACTERS:]


def joined_token(cookie: str, csrf_token: str) -> str:
    """Return the token that a cookie and a CSRF token were split from.

    Raises:
        UnauthorizedError: one of them is missing, or has more than its half.
    """
    if not cookie or len(csrf_token) != _CSRF_CHARACTERS:
        raise UnauthorizedError("the session has ended: sign in again")
    return cookie + csrf_token


def csrf_token_in(header: str | None, protocols: Iterable[str]) -> str | None:
    """Return the CSRF token of a request, given the header's value and Sec-WebSocket-Protocol."""
    if header is not None:
        return header
    offered = (word.strip() for line in protocols for word in line.split(","))
    found = next((word for word in offered if word.startswith(CSRF_PROTOCOL_PREFIX)), None)
    return found and found.removeprefix(CSRF_PROTOCOL_PREFIX)


def set_cookie(host: str, value: str, seconds: float) -> str:
    """Return the header Set-Cookie; with 0 seconds it removes the cookie."""
    return f"{cookie_name(host)}={value}; Max-Age={int(seconds)}; {_ATTRIBUTES}"
