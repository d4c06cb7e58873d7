"""The short-lived bearer tokens of registry clients. Pure.

A token names an API token or a session, and is signed with that row's digest. So every manager can
verify it, nothing is stored for it, and it ends with that row.
"""

from __future__ import annotations

import base64
import hmac
from collections.abc import Iterable

import msgspec

from manager.store import View
from manager.store.images.repositories import repository_name
from proto.objects import ApiToken

TOKEN_SECONDS = 900
SCOPES_MAX = 32
PREFIX = "swr_"
ANONYMOUS = f"{PREFIX}anonymous"
CATALOG = "registry:catalog:*"

_WRITES = frozenset({"push", "delete", "*"})


class Claims(msgspec.Struct, frozen=True, array_like=True):
    """What a token allows, as far as its account may: each scope is one of `scope_of`."""

    token_id: str
    expires_at: float
    scopes: tuple[str, ...]

    def covers(self, scope: str) -> bool:
        """Tell whether a request that needs a scope, or with "" none, is within the token."""
        return not scope or scope in self.scopes or f"{scope},push" in self.scopes


def scope_of(repository: str, *, is_write: bool) -> str:
    """Return the scope that a request needs. Clients differ on deleting, so `push` includes it."""
    return f"repository:{repository}:{'pull,push' if is_write else 'pull'}"


def scopes_in(asked: Iterable[str]) -> tuple[str, ...]:
    """Return the known scopes among a client's parameters `scope`."""
    scopes = set()
    for scope in (scope for text in asked for scope in text.split()):
        kind, _, rest = scope.partition(":")
        name, _, actions = rest.rpartition(":")
        if kind.partition("(")[0] == "repository":
            is_write = not _WRITES.isdisjoint(actions.split(","))
            scopes.add(scope_of(repository_name(name), is_write=is_write))
        elif scope == CATALOG:
            scopes.add(scope)
    return tuple(sorted(scopes))[:SCOPES_MAX]


def _signature(parent: ApiToken, payload: str) -> str:
    return hmac.digest(parent.secret_digest.encode(), payload.encode(), "sha256").hex()


def issue(parent: ApiToken, scopes: tuple[str, ...], now: float) -> str:
    """Return a token for the holder of an API token or session."""
    claims = Claims(parent.id, now + TOKEN_SECONDS, scopes)
    payload = base64.urlsafe_b64encode(msgspec.json.encode(claims)).decode()
    return f"{PREFIX}{payload.rstrip('=')}.{_signature(parent, payload)}"


def verified(view: View, text: str, now: float) -> Claims | None:
    """Return the claims of a token; None if it is wrong, or has expired."""
    payload, _, signature = text.removeprefix(PREFIX).partition(".")
    payload += "=" * (-len(payload) % 4)
    try:
        claims = msgspec.json.decode(base64.urlsafe_b64decode(payload), type=Claims)
    except ValueError, msgspec.MsgspecError:
        return None
    parent = view.tokens.get(claims.token_id)
    if parent is None or not signature.isascii() or now >= claims.expires_at:
        return None
    return claims if hmac.compare_digest(signature, _signature(parent, payload)) else None
