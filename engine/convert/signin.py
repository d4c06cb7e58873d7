"""The JSON of the routes for signing in, tokens, identity providers and the HTTPS port."""

from __future__ import annotations

from typing import Literal, override

import msgspec

from proto.access.signin import WEB_PORT_DEFAULT
from proto.objects import WebSettings
from proto.routing.issuer import WireCertificate

WEB_NODE_PATH = "/web/v1/node"


class _Wire(msgspec.Struct, frozen=True, rename="pascal"):
    """A response."""


class _Request(_Wire, frozen=True, forbid_unknown_fields=True):
    """A request. A misspelt member is an error, since it may have been meant to restrict rights."""

    @override
    def __repr__(self) -> str:
        """Hide passwords and keys."""
        return type(self).__name__


class WireChoice(_Wire, frozen=True):
    """An identity provider, as strangers see it."""

    name: str
    type: str


class WireSignInOptions(_Wire, frozen=True, omit_defaults=True):
    """What a client needs before it signs in: the CA certificates in PEM, and the providers."""

    c_a: str
    providers: tuple[WireChoice, ...]
    needs_setup: bool = False


class WireSignIn(_Request, frozen=True):
    """A user name and password, with a TOTP code if needed; or an OIDC authorization code."""

    provider: str = ""
    username: str = ""
    password: str = ""
    code: str = ""
    code_verifier: str = ""
    redirect_u_r_i: str = ""


class WireSession(_Wire, frozen=True):
    """A session. For a provider's user it counts until `VerifiedUntil`, unless that is extended."""

    i_d: str
    token: str
    user: str
    user_i_d: str
    expires_at: str
    verified_until: str | None = None
    c_s_r_f_token: str | msgspec.UnsetType = msgspec.UNSET


class WireSetup(_Request, frozen=True):
    """The secret of a setup link, and the name and password of the first administrator."""

    token: str = ""
    username: str = ""
    password: str = ""


class WireSetupLink(_Wire, frozen=True):
    """The secret of a new setup link."""

    token: str
    expires_at: str


class WireAuthorization(_Request, frozen=True):
    """The start of an OIDC sign-in. The redirect URI is a loopback address or the web UI's."""

    provider: str = ""
    redirect_u_r_i: str = ""
    state: str = ""
    code_challenge: str = ""


class WireAuthorizationPage(_Wire, frozen=True):
    """The provider's page, at which the user signs in."""

    u_r_l: str


class WirePasswordChange(_Request, frozen=True):
    """The caller's present password, and the new one."""

    password: str = ""
    new_password: str = ""


class WireProof(_Request, frozen=True):
    """The caller's password, a TOTP code, or both."""

    password: str = ""
    code: str = ""


class WireTotpKey(_Wire, frozen=True):
    """A new key for an authenticator app."""

    secret: str
    u_r_i: str


class WireTokenRequest(_Request, frozen=True):
    """A new API token. Roles, actions and collections narrow it; by default it is the caller's."""

    name: str = ""
    account: str = ""
    expiry_seconds: float | None = None
    roles: tuple[str, ...] = ()
    actions: tuple[str, ...] = ()
    collections: tuple[str, ...] = ()


class WireToken(_Wire, frozen=True, omit_defaults=True):
    """An API token or a session. Only the response that creates it has `Token`.

    The one with which the request is made has `IsCurrent`.
    """

    i_d: str
    name: str
    account: str
    created_at: str
    expires_at: str
    is_session: bool
    actions: tuple[str, ...]
    collections: tuple[str, ...]
    token: str = ""
    is_current: bool = False


class WireProviderSpec(_Request, frozen=True):
    """The settings of a provider. An update keeps those that it leaves out."""

    name: str | None = None
    type: str | None = None
    u_r_l: str | None = None
    c_a: str | None = None
    secret: str | None = None
    validity_seconds: float | None = None
    allowed_groups: tuple[str, ...] | None = None
    username_field: str | None = None
    groups_field: str | None = None
    client_i_d: str | None = None
    scopes: tuple[str, ...] | None = None
    bind_d_n: str | None = None
    user_base: str | None = None
    user_filter: str | None = None
    group_base: str | None = None
    group_filter: str | None = None


class WireProvider(_Wire, frozen=True):
    """A provider; its secret is never shown."""

    i_d: str
    created_at: str
    updated_at: str
    has_secret: bool
    spec: WireProviderSpec


class WireWebSpec(_Request, frozen=True):
    """The HTTPS port. Without a certificate chain and key in PEM, it uses the cluster's CA."""

    port: int = WEB_PORT_DEFAULT
    hosts: tuple[str, ...] = ()
    certificate: str = ""
    key: str = ""
    certificate_for: str = ""


def complete_web_spec(asked: WireWebSpec, old: WebSettings) -> WireWebSpec:
    """Give a request the stored hosts and certificate, unless it has its own."""
    asked = msgspec.structs.replace(asked, hosts=asked.hosts or old.hosts)
    if asked.certificate or asked.key or asked.certificate_for:
        return asked
    return msgspec.structs.replace(
        asked,
        certificate=old.certificate_pem,
        key=old.key_pem,
        certificate_for=old.certificate_host,
    )


class WireWebNode(_Wire, frozen=True):
    """The version of the settings that a manager has applied, its open port, and its error."""

    version: int
    port: int
    error: str
    has_u_i: bool = False
    warning: str = ""


class WireWebManager(_Wire, frozen=True):
    """The HTTPS port of one manager; `warning` names a host firewall that blocks it."""

    i_d: str
    name: str
    u_r_l: str
    state: Literal["open", "closed", "pending", "failed", "unreachable"]
    error: str
    has_u_i: bool = False
    warning: str = ""


class WireWebCertificate(_Wire, frozen=True):
    """The operator's certificate."""

    subject: str
    hosts: tuple[str, ...]
    expires_at: str


class WireWeb(_Wire, frozen=True):
    """The HTTPS port, with the SHA-256 fingerprint of the CA that clients have to trust."""

    enabled: bool
    port: int
    hosts: tuple[str, ...]
    fingerprint: str
    certificate: WireWebCertificate | None
    managers: tuple[WireWebManager, ...]
    has_administrator: bool = False
    host_certificate: WireCertificate | None = None
    host_fingerprint: str = ""
