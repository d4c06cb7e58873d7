"""Tokens, identity providers and the HTTPS port. As in `spec.py`, fields are only appended."""

from __future__ import annotations

from typing import override

from proto.objects.spec import Stored

WEB_SETTINGS_ID = "web"


class ApiToken(Stored, frozen=True):
    """A bearer token of an account.

    Attributes:
        secret_digest: the hexadecimal SHA-256 of the token's secret part.
        expires_at: in seconds since the epoch.
        actions: the only actions that it allows; () means all of the account's.
        collections: the only subtrees in which it allows them; () means all.
        parent_id: the API token with which it was created, and with which it ends; "" for none.
        is_session: whether a sign-in has created it. A session has no name.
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
    parent_id: str = ""
    is_session: bool = False

    @override
    def __repr__(self) -> str:
        """Hide the digest."""
        return f"ApiToken(id={self.id!r})"


class IdentityProvider(Stored, frozen=True):
    """An OIDC or LDAP server at which users sign in.

    Attributes:
        kind: `oidc` or `ldap`.
        url: the issuer, or the LDAP server.
        ca_pem: the certificates by which it is verified; "" means the system's.
        secret: the client secret, or the password of `bind_dn`.
        validity_seconds: for how long its answer about a user counts.
        allowed_groups: a user must be in one of these; () admits everybody whom it knows.
        username_field: the claim or attribute with a user's name.
        groups_field: the claim with a user's groups, or the attribute with a group's name.
        user_filter: finds a user below `user_base`; it has the placeholder `{username}`.
        group_filter: finds a user's groups below `group_base`; it may also use `{dn}`.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    kind: str = ""
    url: str = ""
    ca_pem: str = ""
    secret: str = ""
    validity_seconds: float = 0.0
    allowed_groups: tuple[str, ...] = ()
    username_field: str = ""
    groups_field: str = ""
    client_id: str = ""
    scopes: tuple[str, ...] = ()
    bind_dn: str = ""
    user_base: str = ""
    user_filter: str = ""
    group_base: str = ""
    group_filter: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the secret."""
        return f"IdentityProvider(id={self.id!r}, name={self.name!r})"


class WebSettings(Stored, frozen=True):
    """The HTTPS port of the managers, which is closed without this row.

    Attributes:
        hosts: the names and addresses by which clients reach it, besides the managers' own.
        certificate_pem: the operator's certificate and its issuers; "" to use the cluster's CA.
        setup_digest: the SHA-256 of the secret in the link that creates the first administrator.
        certificate_host: a name for which the proxy's issuer provides the certificate.
    """

    id: str = WEB_SETTINGS_ID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    port: int = 0
    hosts: tuple[str, ...] = ()
    certificate_pem: str = ""
    key_pem: str = ""
    setup_digest: str = ""
    setup_expires_at: float = 0.0
    certificate_host: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return f"WebSettings(port={self.port})"
