"""What the leader and its ACME child process exchange, as lines of JSON on the child's pipes."""

from __future__ import annotations

from typing import override

import msgspec

from proto.objects.certificates import AcmeAccount, IssuerSettings, ManagedCertificate

JOB_SECONDS_MAX = 600
"""How long a job may take, besides the wait for DNS records."""


class Job(msgspec.Struct, frozen=True):
    """Register the account; with a certificate, order the next one or ask when that is due."""

    settings: IssuerSettings
    account: AcmeAccount
    certificate: ManagedCertificate | None = None
    is_order: bool = False

    @property
    def seconds_max(self) -> float:
        """The time after which the child is killed."""
        return JOB_SECONDS_MAX + self.settings.dns.wait_seconds


class Registered(msgspec.Struct, frozen=True, tag=True):
    """The server knows the account."""

    url: str


class Ordered(msgspec.Struct, frozen=True, tag=True):
    """The server has accepted an order. The child goes on when it is told that this is stored."""

    url: str
    key_pem: str

    @override
    def __repr__(self) -> str:
        """Hide the key."""
        return f"Ordered(url={self.url!r})"


class Issued(msgspec.Struct, frozen=True, tag=True):
    """The certificate of the stored order."""

    chain_pem: str


class RenewalInfo(msgspec.Struct, frozen=True, tag=True):
    """When the server wants a renewal, if it says so (RFC 9773), and when to ask again."""

    window: tuple[float, float] | None = None
    retry_seconds: float = 0.0


class Warned(msgspec.Struct, frozen=True, tag=True):
    """Something for the daemon's log that does not end the job."""

    message: str


class Failed(msgspec.Struct, frozen=True, tag=True):
    """The job has failed.

    Attributes:
        is_final: whether the server has rejected the order, so that it cannot be resumed.
        is_shared: whether the orders of other hosts would fail alike.
        retry_seconds: the `Retry-After` of a status 429 or 503; 0 without one.
    """

    message: str
    is_final: bool = False
    is_rate_limit: bool = False
    is_shared: bool = False
    is_account_lost: bool = False
    retry_seconds: float = 0.0


Result = Registered | Issued | RenewalInfo | Failed
Message = Result | Ordered | Warned
