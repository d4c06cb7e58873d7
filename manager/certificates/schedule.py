"""When certificates are renewed and failed requests repeated. Times are seconds since the epoch."""

from __future__ import annotations

import re
import zlib

from msgspec.structs import replace

from proto.objects.certificates import AcmeAccount, AcmeRetry, IssuerSettings, ManagedCertificate

RENEWAL_SHARES = (0.6, 2 / 3)
"""Without renewal information, a certificate is renewed between these shares of its lifetime."""
LATEST_SHARE = 0.9
"""A later time that a server suggests would leave too little for retries."""

# Source: Let's Encrypt allows five failed validations of a name in an hour.
REJECTED_SECONDS = (30, 120, 480, 1800, 7200, 21_600)
"""The backoff after the server has rejected an order."""
INTERRUPTED_SECONDS = (5, 15, 60, 300, 900, 3600)
"""The backoff after any other failure."""
RETRY_AFTER_SECONDS_MAX = 30 * 86_400
SHARED_PAUSE_SECONDS_MAX = 3600
"""How long a rate limit that may be one host's own holds up the orders of others."""

# Source: RFC 9773, section 4.3.
CHECK_SECONDS_MIN, CHECK_SECONDS, CHECK_SECONDS_MAX = 60, 6 * 3600, 86_400

UNUSED_SECONDS = 30 * 86_400
"""How long an ACME certificate outlives its last route, so that a redeployment orders none."""


def _point_in(row: ManagedCertificate, start: float, end: float) -> float:
    """Spread certificates over a period; each one always gets the same place."""
    return start + (end - start) * zlib.crc32(row.chain_pem.encode()) / 2**32


def _at_share(row: ManagedCertificate, share: float) -> float:
    return row.not_before + share * (row.not_after - row.not_before)


def with_renewal(row: ManagedCertificate, now: float) -> ManagedCertificate:
    """Schedule the renewal of a new certificate."""
    start, end = (_at_share(row, share) for share in RENEWAL_SHARES)
    # A short-lived certificate may be backdated by most of its lifetime.
    earliest = now + (row.not_after - now) / 2
    renew_at = max(_point_in(row, start, end), earliest)
    return replace(row, renew_at=renew_at, check_at=now + CHECK_SECONDS_MIN)


def with_renewal_info(
    row: ManagedCertificate, window: tuple[float, float] | None, retry_seconds: float, now: float
) -> ManagedCertificate:
    """Follow the window that the server suggests, if any, and schedule the next request."""
    seconds = min(max(retry_seconds or CHECK_SECONDS, CHECK_SECONDS_MIN), CHECK_SECONDS_MAX)
    row = replace(row, check_at=now + seconds)
    if window is None or window[1] <= window[0]:
        return row
    return replace(row, renew_at=min(_point_in(row, *window), _at_share(row, LATEST_SHARE)))


def reschedule_certificate(row: ManagedCertificate, now: float) -> ManagedCertificate:
    """Correct the times of a certificate that was stored under a clock that was ahead."""
    renew_at = min(row.renew_at, _at_share(row, RENEWAL_SHARES[1]))
    retry = reschedule_retry(row.retry, row.updated_at, now)
    return replace(row, renew_at=renew_at, check_at=now, retry=retry)


def reschedule_retry(retry: AcmeRetry, stored_at: float, now: float) -> AcmeRetry:
    """End a backoff from a wrong clock. The server's `Retry-After` keeps its length."""
    left = retry.blocked_until - stored_at
    return replace(retry, retry_at=0.0, blocked_until=now + left if left > 0 else 0.0)


def after_failure(
    retry: AcmeRetry,
    settings: IssuerSettings,
    now: float,
    *,
    error: str,
    reason: str,
    retry_seconds: float = 0.0,
    is_account_lost: bool = False,
) -> AcmeRetry:
    """Count a failure with these settings; `retry_seconds` is the server's `Retry-After`.

    A lost account is no failed validation, and the next attempt registers another.
    """
    failures = retry.failures if retry.settings_version == settings.version else 0
    steps = INTERRUPTED_SECONDS if reason == "unavailable" or is_account_lost else REJECTED_SECONDS
    backoff = 0 if retry_seconds and not failures else steps[min(failures, len(steps) - 1)]
    blocked_until = now + min(retry_seconds, RETRY_AFTER_SECONDS_MAX) if retry_seconds else 0.0
    return AcmeRetry(
        failures + 1,
        error,
        settings.version,
        now + backoff,
        max(blocked_until, blocked_time(retry, settings)),
        settings.directory,
        reason,
    )


def blocked_time(retry: AcmeRetry, settings: IssuerSettings) -> float:
    """Return the end of the present server's `Retry-After`."""
    return retry.blocked_until if retry.directory == settings.directory else 0.0


def retry_time(retry: AcmeRetry, settings: IssuerSettings) -> float:
    """Return when a request may be repeated."""
    backoff = retry.retry_at if retry.settings_version == settings.version else 0.0
    return max(backoff, blocked_time(retry, settings))


def renewal_time(row: ManagedCertificate, settings: IssuerSettings) -> float:
    """Return when an ACME certificate needs a successor; 0 for at once."""
    if row.is_requested or row.order is not None:
        return 0.0
    if row.directory == settings.directory:
        return row.renew_at
    # No client trusts a staging certificate, so a trusted one serves for as long as it can.
    is_trial = row.chain_pem and _is_staging(settings.directory) and not _is_staging(row.directory)
    return row.not_after if is_trial else 0.0


def _is_staging(directory: str) -> bool:
    """Recognize the hosts of Let's Encrypt's and Google's, and others that say so."""
    return bool(re.match(r"https://[^/]*\b(staging\b|test-api\b)", directory))


def order_time(row: ManagedCertificate, settings: IssuerSettings, account: AcmeAccount) -> float:
    """Return when the next order for a certificate is placed or resumed."""
    retries = (retry_time(retry, settings) for retry in (row.retry, account.retry))
    return max(renewal_time(row, settings), *retries)


def is_obsolete(row: ManagedCertificate, now: float) -> bool:
    """Tell whether an ACME certificate without a route is to be deleted.

    Its backoff keeps it. So does an open order, whose certificate is useless without the row's key.
    """
    kept_until = (row.unused_since or now) + UNUSED_SECONDS
    if row.order is None:
        kept_until = min(row.not_after, kept_until)
    return now >= max(kept_until, row.retry.retry_at, row.retry.blocked_until)
