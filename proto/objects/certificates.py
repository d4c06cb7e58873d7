"""The certificates of routes, and their issuers. As in `spec.py`, fields are only appended."""

from __future__ import annotations

from collections.abc import Mapping
from typing import override

from proto.objects.spec import Stored

ISSUER_SETTINGS_ID = "issuer"
ACME_ACCOUNT_ID = "acme"
PRIVATE_CA_ID = "ca"


class DnsSettings(Stored, frozen=True):
    """How DNS records are changed: by RFC 2136, by a provider's API, by a hook, or not at all.

    Attributes:
        server: the `HOST:PORT` that accepts updates.
        key_secret: the TSIG key, in base 64.
        hook: the path of a program on the managers.
        wait_seconds: how long a record takes to reach all name servers of its zone.
        provider, credentials: a provider of `dns-lexicon`, and its options.
        names: those whose addresses follow the nodes, with records of `ttl_seconds`.
    """

    server: str = ""
    key_name: str = ""
    key_algorithm: str = ""
    key_secret: str = ""
    hook: str = ""
    wait_seconds: float = 0.0
    provider: str = ""
    credentials: Mapping[str, str] = {}
    names: tuple[str, ...] = ()
    ttl_seconds: int = 60

    @property
    def zone(self) -> str:
        """The one in which a provider's credentials are tried if there are no names."""
        return self.credentials.get("zone", "")

    @property
    def is_set(self) -> bool:
        """Whether records can be published."""
        return bool(self.server or self.hook or self.provider)

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return f"DnsSettings(server={self.server!r}, hook={self.hook!r})"


class IssuerSettings(Stored, frozen=True):
    """Where certificates come from. Without this row, the private CA issues all of them.

    Attributes:
        default: `cluster` or `acme`, for routes that name no issuer.
        directory: the URL of the ACME server; "" for none.
        ca_pem: the certificates by which that server is verified; "" means the system's.
        challenge: `http` or `dns`, for hosts other than wildcards.
        eab_key: with `eab_key_id`, the external account binding that some CAs require.
    """

    id: str = ISSUER_SETTINGS_ID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    default: str = "cluster"
    email: str = ""
    directory: str = ""
    ca_pem: str = ""
    challenge: str = "http"
    eab_key_id: str = ""
    eab_key: str = ""
    dns: DnsSettings = DnsSettings()

    def uses_dns(self, host: str) -> bool:
        """Tell whether a host is validated by DNS-01, and not by HTTP-01."""
        return self.challenge == "dns" or host.startswith("*.")

    @override
    def __repr__(self) -> str:
        """Hide the keys."""
        return f"IssuerSettings(default={self.default!r}, directory={self.directory!r})"


class AcmeRetry(Stored, frozen=True):
    """The failures of an ACME request since its last success. Times are seconds since the epoch.

    Attributes:
        settings_version: that of the `IssuerSettings` with which it failed last.
        retry_at: the end of the backoff, which new settings or a user can cut short.
        blocked_until: the end of the server's `Retry-After`, which nobody can.
        directory: the server that sent it.
        reason: `rate_limited`, `rejected` or `unavailable`.
    """

    failures: int = 0
    error: str = ""
    settings_version: int = 0
    retry_at: float = 0.0
    blocked_until: float = 0.0
    directory: str = ""
    reason: str = ""


class AcmeAccount(Stored, frozen=True):
    """The cluster's ACME account. Its key stays the same when the directory changes.

    Attributes:
        thumbprint: that of the public key, with which proxies answer HTTP-01 challenges.
        url: the account at the server; "" until it is registered.
        settings_version: that of the `IssuerSettings` with which it was registered.
        retry: the failures that concern all orders.
    """

    id: str = ACME_ACCOUNT_ID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    key_pem: str = ""
    thumbprint: str = ""
    url: str = ""
    settings_version: int = 0
    retry: AcmeRetry = AcmeRetry()

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return f"AcmeAccount(url={self.url!r})"


class PrivateCA(Stored, frozen=True):
    """The CA for hosts of routes. No node trusts it, and it signs nothing but servers' names."""

    id: str = PRIVATE_CA_ID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    certificate_pem: str = ""
    key_pem: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return "PrivateCA()"


class AcmeOrder(Stored, frozen=True):
    """An order that the server has accepted, and the key of the certificate that it will yield."""

    url: str = ""
    account_url: str = ""
    key_pem: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return f"AcmeOrder(url={self.url!r})"


class ManagedCertificate(Stored, frozen=True):
    """The certificate of one host from one issuer. Its ID is `certificate_id(issuer, host)`.

    Attributes:
        chain_pem: the certificate and its intermediate ones; "" until the first is issued.
        directory: the ACME server that issued it.
        renew_at: when the next one is due; 0 means at once.
        check_at: when to ask the server for renewal information.
        is_requested: whether a user has asked for a renewal that is still due.
        unused_since: when its last route went; 0 while it is in use.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    chain_pem: str = ""
    key_pem: str = ""
    not_before: float = 0.0
    not_after: float = 0.0
    directory: str = ""
    renew_at: float = 0.0
    check_at: float = 0.0
    is_requested: bool = False
    order: AcmeOrder | None = None
    retry: AcmeRetry = AcmeRetry()
    unused_since: float = 0.0

    @property
    def issuer(self) -> str:
        """`cluster` or `acme`."""
        return self.id.partition("/")[0]

    @property
    def host(self) -> str:
        """The name or wildcard that it is for."""
        return self.id.partition("/")[2]

    @override
    def __repr__(self) -> str:
        """Hide the keys."""
        return f"ManagedCertificate(id={self.id!r})"


def certificate_id(issuer: str, host: str) -> str:
    """Return the ID of a `ManagedCertificate`."""
    return f"{issuer}/{host}"
