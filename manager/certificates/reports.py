"""Reports on the certificates of routes, for `swarm doctor` and `/metrics`."""

from __future__ import annotations

from collections.abc import Collection

from manager.certificates.hosts import CLOCK, CertificateStatus, certificate_statuses
from manager.certificates.privateca import is_provisional
from manager.proxy.table import route_table
from manager.store import View
from proto.monitoring.checks import Check, Grade, or_else_ok, some_of
from proto.monitoring.metrics import Family, Sample
from proto.objects.certificates import ManagedCertificate
from proto.routing.issuer import SUPPLIED

EXPIRY_WARNING_SECONDS = 21 * 86_400
"""The doctor warns this long before a user's certificate expires, or a third of its lifetime."""
FINDINGS_MAX = 20


def _statuses(view: View, now: float) -> Collection[CertificateStatus]:
    return certificate_statuses(view, route_table(view), now).values()


def judge_certificate(status: CertificateStatus, now: float) -> tuple[Grade, str, str] | None:
    """Return the grade, the problem and the remedy for a host's certificate; None if it is fine."""
    is_supplied = status.issuer == SUPPLIED
    remedy = "Fix the cause; it is then repeated by itself, or at once by swarm certificate renew."
    if is_supplied:
        remedy = "Put a valid certificate and its key into the route's secret."
    if status.reason == CLOCK:
        remedy = "Certificates are renewed as soon as the clock is set."
        return "warning" if status.served else "failure", status.message, remedy
    if status.state in {"failed", "expired"}:
        is_usable = status.served == status.issuer and status.not_before <= now < status.not_after
        return "warning" if is_usable else "failure", status.message, remedy
    if status.state == "pending":
        return "warning", status.message, "Wait, or see swarm certificate ls."
    left, lifetime = status.not_after - now, status.not_after - status.not_before
    if is_supplied and left < min(EXPIRY_WARNING_SECONDS, lifetime / 3):
        return "warning", f"it expires in {left / 86_400:.1f} days", remedy
    return None


def judge_setback(view: View) -> Check | None:
    """Report a clock that has gone back, while certificates are provisional because of it."""
    if not any(map(is_provisional, view.table(ManagedCertificate))):
        return None
    what = "The leader's clock has gone back, so it is behind or has been ahead."
    remedy = (
        "If it is behind, set it within a day (timedatectl set-ntp true): until then the private "
        "CA's certificates are valid for both times."
    )
    return Check("clock", "warning", what, remedy)


def certificate_checks(view: View, now: float) -> list[Check]:
    """Name the hosts whose certificates have a problem; those with the same one together."""
    statuses = _statuses(view, now)
    hosts: dict[tuple[Grade, str, str], list[str]] = {}
    for status in statuses:
        if finding := judge_certificate(status, now):
            hosts.setdefault(finding, []).append(status.host)
    found = [
        Check("certificates", grade, f"The certificate for {some_of(names)}: {what}.", remedy)
        for (grade, what, remedy), names in sorted(hosts.items())
    ]
    if len(found) > FINDINGS_MAX:
        what = f"There are {len(found) - FINDINGS_MAX} more problems with certificates of routes."
        found[FINDINGS_MAX:] = [Check("certificates", "warning", what, "See swarm certificate ls.")]
    ok = "The certificates of all routes are valid."
    checks = or_else_ok("certificates", found, ok) if statuses else []
    return [*checks, setback] if (setback := judge_setback(view)) else checks


def certificate_families(view: View, now: float) -> list[Family]:
    """Return the metrics of each host's certificate."""
    rows = [(row, {"host": row.host, "issuer": row.issuer}) for row in _statuses(view, now)]
    return [
        Family(
            "swarm_route_certificate_expiry_timestamp_seconds",
            "gauge",
            "When the certificate that is served for a host expires; issuer is that of this one.",
            [Sample(r.not_after, labels | {"issuer": r.served}) for r, labels in rows if r.served],
        ),
        Family(
            "swarm_route_certificate_state",
            "gauge",
            "1 for the state of a host's certificate: valid, pending, failed or expired. The "
            "reason classifies a failure.",
            [Sample(1, labels | {"state": r.state, "reason": r.reason}) for r, labels in rows],
        ),
        Family(
            "swarm_route_certificate_failures",
            "gauge",
            "Failed attempts to order a host's certificate since the last success.",
            [Sample(row.failures, labels) for row, labels in rows],
        ),
    ]
