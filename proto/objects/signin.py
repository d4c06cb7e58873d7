"""Tokens, identity providers and the HTTPS port. As in `spec.py`, fields are only appended."""

from __future__ import annotations

from typing_extensions import override

from proto.objects.spec import Stored

WEB_SETTINGS_ID = "web"


class ApiToken(Stored, frozen=True):
    """A bearer token of an account.

    Attributes:
        secret_digest: the hexadecimal SHA-256 of the token's secret part.
        expires_at: in seconds since the epoch.
        actions: the only actions that it allows; () means all of the account's.
        collections: the only subtrees in which it allows them; () means all.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    account_id: str = ""
    name: str = ""
    secret_digest: str = ""
    expires_at: float = 0.0
    actions: tuple[str, ...] = ()
    collections: tuple[str, ...] = ()

    @override
    def __repr__(self) -> str:
        """Hide the digest."""
        return f"ApiToken(id={self.id!r})"


class IdentityProvider(Stored, frozen=True):
    """An OIDC or LDAP server at which users sign in."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""


class WebSettings(Stored, frozen=True):
    """The HTTPS port of the managers, which is closed without this row."""

    id: str = WEB_SETTINGS_ID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    port: int = 0
