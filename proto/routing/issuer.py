"""The API's objects for the certificates of routes and their issuer. Pure."""

from __future__ import annotations

from typing import override

import msgspec

ACME, CLUSTER, SUPPLIED = "acme", "cluster", "secret"
"""Where a certificate comes from: an ACME server, the private CA, or a user's secret."""

LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"

HOOK_OUTPUT = "; its output: "
"""In an error, precedes what the DNS hook has written. Only administrators see that."""

CERTIFICATES_PATH = "/proxy/v1/certificates"
CA_PATH = "/proxy/v1/ca"

# Source: RFC 6761, RFC 6762 and its appendix G, RFC 8375.
PRIVATE_SUFFIXES = (
    *(".test", ".localhost", ".invalid", ".example", ".local", ".home.arpa"),
    *(".internal", ".intranet", ".private", ".corp", ".home", ".lan"),
)
"""No public name ends in one of these."""


class DnsChange(
    msgspec.Struct, frozen=True, kw_only=True, rename="pascal", forbid_unknown_fields=True
):
    """New settings for DNS records. What is left out stays as it is.

    Attributes:
        server: the `HOST[:PORT]` that accepts RFC 2136 updates; it replaces a hook.
        key: the TSIG key, as `tsig-keygen` prints it or as `[ALGORITHM:]NAME:SECRET`.
        hook: the path of a program on the managers; it replaces a server.
        wait_seconds: how long a record takes to reach all name servers of its zone.
        provider: one of `dns-lexicon`, with its options in `credentials`; it replaces the others.
        names: those whose addresses follow the nodes.
    """

    server: str | None = None
    key: str | None = None
    hook: str | None = None
    wait_seconds: float | None = None
    provider: str | None = None
    credentials: dict[str, str] | None = None
    names: tuple[str, ...] | None = None
    ttl_seconds: float | None = None

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return f"DnsChange(server={self.server!r}, hook={self.hook!r})"


class IssuerChange(
    msgspec.Struct, frozen=True, kw_only=True, rename="pascal", forbid_unknown_fields=True
):
    """New settings of the issuer. What is left out stays as it is.

    Attributes:
        default: `acme` or `cluster`. The first email address or directory implies `acme`.
        directory: the URL of the ACME server; Let's Encrypt's if there is only an email address.
        certificate_authority: the CAs of that server, as PEM; "" for the managers' own.
        challenge: `http` or `dns`, for hosts other than wildcards.
        external_account: `KEY_ID:HMAC_KEY`, which some CAs require.
    """

    default: str | None = None
    email: str | None = None
    directory: str | None = None
    certificate_authority: str | None = None
    challenge: str | None = None
    external_account: str | None = None
    dns: DnsChange | None = None

    @override
    def __repr__(self) -> str:
        """Hide the keys."""
        return f"IssuerChange(default={self.default!r}, directory={self.directory!r})"


class IssuerInfo(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The settings of the issuer, without their secrets."""

    default: str = CLUSTER
    email: str = ""
    directory: str = ""
    challenge: str = ""
    account: str = ""
    dns_server: str = ""
    dns_key_name: str = ""
    dns_hook: str = ""
    dns_wait_seconds: float = 0.0
    dns_provider: str = ""


class WireCertificate(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The certificate of a host.

    Attributes:
        issuer: where it is to come from: `acme`, `cluster` or `secret`.
        served: the issuer of the one that is served, which the dates describe; "" for none.
        state: `valid`, `pending`, `failed` (also a renewal) or `expired`.
        error: explains every state but `valid`.
        renews_at: when the next one is issued, or a failed order is repeated.
        chain: the certificates as PEM; only if the request names the host.
    """

    host: str
    issuer: str
    served: str
    state: str
    error: str = ""
    not_before: str = ""
    expires_at: str = ""
    renews_at: str = ""
    failures: int = 0
    chain: str = ""


class WirePrivateCA(msgspec.Struct, frozen=True, rename="pascal"):
    """A root certificate of the private CA as PEM, valid only at and below its `Domains`."""

    certificate: str
    domains: tuple[str, ...] = ()
