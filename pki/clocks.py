"""Judges a node's clock by certificates, and explains those that are not valid. Pure.

A certificate is valid between two dates, so a node whose clock is wrong cannot talk to the others,
and the errors of TLS libraries do not name the reason. There are two ways to find out how far a
clock is off: the `Date` of an HTTP answer, and a certificate that was issued a moment ago, which
begins one hour before it was issued. In this module `now` is the time by the node's own clock.
"""

from __future__ import annotations

import datetime as dt
import functools
from email.utils import parsedate_to_datetime

from cryptography import x509

from pki.chain import load_certificates
from proto.errors import InvalidError, UnavailableError

# Source: swarmkit ca/certificates.go (CertBackdate).
BACKDATE_SECONDS = 3_600
"""A certificate begins so long before the moment at which it is issued.

Thus it is valid at once on nodes whose clocks are behind.
"""

# A smaller difference between two clocks makes no certificate invalid.
OFF_SECONDS_MAX = float(BACKDATE_SECONDS)
_MINUTE = 60.0
# No cluster was created before November 2023.
_EARLIEST_TIME = 1_700_000_000
# Source: swarmkit ca/certificates.go (RootCAExpiration).
ROOT_SECONDS = 20 * 365 * 86_400

CLOCK_REMEDY = "set the clock (timedatectl set-ntp true); if it is right, run swarm ca --rotate"


def compute_root_expiry(now: float) -> float:
    """Return when a new root certificate ends. It must outlast a clock that is decades behind."""
    return max(now, _EARLIEST_TIME) + ROOT_SECONDS


@functools.lru_cache(maxsize=4)
def read_root_start(roots_pem: bytes) -> float:
    """Return when the first of some root certificates begins."""
    roots = load_certificates(roots_pem, "the root certificates")
    return min(root.not_valid_before_utc.timestamp() for root in roots)


def explain_slow_clock(roots_pem: bytes, now: float) -> str:
    """Say that a clock is behind, if it is before all the cluster's roots; otherwise "".

    Nothing is issued or replaced by such a clock. The text does not depend on the time.
    """
    start = read_root_start(roots_pem)
    if now >= start:
        return ""
    return f"the clock is behind: it is before {_minute(start)}, when the cluster's CA begins"


def refuse_slow_clock(roots_pem: bytes, now: float) -> None:
    """Refuse to issue a certificate by a clock that is behind.

    Raises:
        UnavailableError: the clock is behind.
    """
    if problem := explain_slow_clock(roots_pem, now):
        raise UnavailableError(
            f"this manager issues no certificates, since {problem}; {CLOCK_REMEDY}"
        )


def clock_ahead_seconds(date_header: str, now: float) -> float | None:
    """Return by how many seconds this node's clock is ahead of that of an HTTP server.

    Args:
        date_header: the `Date` of the server's answer.
        now: the time by this node's clock, in seconds since the epoch.

    Returns:
        A negative number if this node's clock is behind; None if the header has no date.
    """
    try:
        date = parsedate_to_datetime(date_header)
    except TypeError, ValueError, IndexError:
        return None
    if date.tzinfo is None:
        date = date.replace(tzinfo=dt.UTC)
    return now - date.timestamp()


def off_sentence(ahead_seconds: float, peer: str) -> str:
    """Return the message that this node's clock differs from a peer's, and how to set it."""
    minutes = round(abs(ahead_seconds) / _MINUTE)
    where = "ahead of" if ahead_seconds > 0 else "behind"
    unit = "minute" if minutes == 1 else "minutes"
    return (
        f"the clock of this node is {minutes} {unit} {where} that of {peer}: certificates are "
        "rejected when clocks differ by an hour or more; set the clock (timedatectl set-ntp true) "
        "and try again"
    )


def explain_dates(valid_from: float, valid_until: float, now: float, *, is_manager: bool) -> str:
    """Explain why this node's own certificate is not valid, and what to do; "" if it is valid.

    All times are in seconds since the epoch.

    Args:
        valid_from: when the certificate begins.
        valid_until: when the certificate ends.
        now: the time by this node's clock.
        is_manager: whether the node is a manager, which can get a new certificate by itself.
    """
    if valid_from <= now < valid_until:
        return ""
    clock = (
        f"this node's clock reads {_minute(now)}: if that is wrong, set the clock (timedatectl "
        "set-ntp true)"
    )
    rest = "the node is trying to renew it"
    if not is_manager:
        rest = (
            "otherwise no manager will accept this node: run `swarm leave` on it, then join again"
        )
    is_early = now < valid_from
    what = (
        f"is not valid until {_minute(valid_from)}"
        if is_early
        else f"expired on {_minute(valid_until)}"
    )
    return f"the certificate of this node {what}, and {clock}; {rest}"


def _minute(moment: float) -> str:
    return f"{dt.datetime.fromtimestamp(moment, tz=dt.UTC):%Y-%m-%d %H:%M} UTC"


def explain_clock(
    certificate_pem: bytes,
    roots_pem: bytes,
    now: float,
    *,
    date_header: str = "",
    peer: str = "the managers",
    is_fresh: bool = False,
) -> str:
    """Explain in which way the clock of this node is wrong; "" if it seems to be right.

    Args:
        certificate_pem: a certificate that should be valid now; b"" for none.
        roots_pem: root certificates that should be valid now; b"" for none.
        now: the time by this node's clock, in seconds since the epoch.
        date_header: the `Date` of an HTTP answer that has just arrived; "" for none.
        peer: who sent the answer or issued the certificate, for the message.
        is_fresh: whether the certificate was issued just now, so that it shows the issuer's time.

    Raises:
        InvalidError: a certificate cannot be read.
    """
    ahead = clock_ahead_seconds(date_header, now)
    if ahead is not None:
        return off_sentence(ahead, peer) if abs(ahead) >= OFF_SECONDS_MAX else ""
    certificates: list[x509.Certificate] = []
    if certificate_pem:
        certificates += load_certificates(certificate_pem, "the certificate")
    if is_fresh and certificates:
        issued = certificates[0].not_valid_before_utc.timestamp() + BACKDATE_SECONDS
        return off_sentence(now - issued, peer) if abs(now - issued) >= OFF_SECONDS_MAX else ""
    if roots_pem:
        certificates += load_certificates(roots_pem, "the root certificates")
    for certificate in certificates:
        begin = certificate.not_valid_before_utc.timestamp()
        if now < begin:
            # The certificate begins an hour before its issue, so the issuer's clock was later.
            return off_sentence(now - begin - BACKDATE_SECONDS, peer)
        end = certificate.not_valid_after_utc
        if now >= end.timestamp():
            minutes = round((now - end.timestamp()) / _MINUTE)
            return (
                f"the certificate of {certificate.subject.rfc4514_string()} expired {minutes} "
                f"minutes ago, on {end:%Y-%m-%d %H:%M} UTC: either the clock of this node is ahead "
                f"of that of {peer}, or the certificate was not renewed in time"
            )
    return ""


def check_clock(
    certificate_pem: bytes,
    roots_pem: bytes,
    now: float,
    *,
    date_header: str = "",
    peer: str = "the managers",
    is_fresh: bool = False,
) -> None:
    """Raise an error if this node's clock is wrong; the arguments are those of `explain_clock`.

    Raises:
        InvalidError: the clock is wrong, or a certificate cannot be read.
    """
    sentence = explain_clock(
        certificate_pem,
        roots_pem,
        now,
        date_header=date_header,
        peer=peer,
        is_fresh=is_fresh,
    )
    if sentence:
        raise InvalidError(sentence)
