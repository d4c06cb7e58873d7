"""Compares the stored certificates with those that hosts need, and says what the leader does."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from manager.certificates import privateca, schedule
from manager.certificates.hosts import Source, explain_hold, managed, proxy_states
from manager.certificates.settings import acme_account, issuer_settings, private_ca
from manager.proxy.table import proxy_settings
from manager.store import Transaction, View
from pki.clocks import CLOCK_REMEDY, read_root_start
from proto.errors import NotFoundError, PreconditionError, TooManyRequestsError
from proto.objects.certificates import AcmeAccount, ManagedCertificate, certificate_id
from proto.routing.issuer import ACME, CLUSTER, SUPPLIED
from proto.system.storedtimes import is_future

SETTLE_SECONDS = 2.0
"""How long proxies get to learn new settings before a server is asked to validate a host."""
START_SECONDS_MAX = 30.0
"""How long orders wait for proxies that are starting, once one is running."""


class Due(msgspec.Struct, frozen=True, order=True):
    """A request to the ACME server: an order, or else one for renewal information."""

    at: float
    host: str
    is_order: bool


def private_hosts_due(view: View, sources: Mapping[str, Source], now: float) -> list[str]:
    """Return the hosts for which the private CA is to issue a certificate."""
    if explain_hold(view, now):
        return []
    rows = ((host, managed(view, CLUSTER, host)) for host in sources)
    return [host for host, row in rows if row is None or not row.not_before <= now < row.renew_at]


def list_future_ends(view: View, now: float) -> dict[str, float]:
    """Return the ends of the private CA's certificates that have not begun, by host."""
    rows = view.table(ManagedCertificate)
    return {
        row.host: row.not_after for row in rows if row.issuer == CLUSTER and now < row.not_before
    }


def is_ca_early(view: View, now: float) -> bool:
    """Tell whether the private CA's root has not begun, although the clock is not behind."""
    ca = private_ca(view)
    is_early = ca is not None and now < read_root_start(ca.certificate_pem.encode())
    return is_early and not explain_hold(view, now)


def backdate_ca(tx: Transaction) -> None:
    """Make a root of which `is_ca_early` holds valid."""
    if (ca := private_ca(tx)) and is_ca_early(tx, tx.now):
        tx.update(privateca.backdate_ca(ca, tx.now))


def put(tx: Transaction, row: ManagedCertificate) -> None:
    """Store a certificate in place of the one with its ID."""
    old = tx.table(ManagedCertificate).get(row.id)
    if old is None:
        tx.create(row)
    else:
        tx.update(replace(row, version=old.version, created_at=old.created_at))


def list_from_future(view: View, now: float) -> list[ManagedCertificate | AcmeAccount]:
    """Return the ACME certificates and the account, if a clock that was ahead has stored them."""
    rows: list[ManagedCertificate | AcmeAccount] = [*view.table(AcmeAccount)]
    rows += (row for row in view.table(ManagedCertificate) if row.issuer == ACME)
    return [row for row in rows if is_future(row.updated_at, now) and _correct(row, now) != row]


def _correct(row: ManagedCertificate | AcmeAccount, now: float) -> ManagedCertificate | AcmeAccount:
    if isinstance(row, ManagedCertificate):
        return schedule.reschedule_certificate(row, now)
    return replace(row, retry=schedule.reschedule_retry(row.retry, row.updated_at, now))


def correct_times(tx: Transaction, row: ManagedCertificate | AcmeAccount) -> None:
    """Make the requests for a row of `list_from_future` due, unless it has changed meanwhile."""
    if tx.table(type(row)).get(row.id) == row:
        tx.update(_correct(row, tx.now))


def _tidied(
    view: View, sources: Mapping[str, Source], row_id: str, now: float
) -> ManagedCertificate | None:
    """Return what a row should be, given whether its host needs it."""
    row = view.table(ManagedCertificate).get(row_id) or ManagedCertificate(row_id)
    source = sources.get(row.host)
    if row.issuer == CLUSTER:
        return None if source is None else row
    if source == Source(ACME):
        return replace(row, unused_since=0.0) if row.unused_since else row
    if schedule.is_obsolete(row, now):
        return None
    return row if row.unused_since else replace(row, unused_since=now)


def untidy_ids(view: View, sources: Mapping[str, Source], now: float) -> list[str]:
    """Return the IDs of the rows that `tidy` would create, change or delete."""
    rows = view.table(ManagedCertificate)
    ids = {certificate_id(ACME, host) for host, source in sources.items() if source == Source(ACME)}
    ids.update(row.id for row in rows)
    return sorted(key for key in ids if _tidied(view, sources, key, now) is not rows.get(key))


def tidy(tx: Transaction, row_id: str, sources: Mapping[str, Source]) -> None:
    """Create the row for a new order, note whether a row is in use, or delete it."""
    if (row := _tidied(tx, sources, row_id, tx.now)) is not None:
        put(tx, row)
    elif row_id in tx.table(ManagedCertificate):
        tx.delete(ManagedCertificate, row_id)


def _ready_time(view: View, now: float) -> float:
    """Return when proxies may be able to answer challenges. Failed validations are rate-limited."""
    proxy, states = proxy_settings(view), proxy_states(view)
    if proxy is None or "running" not in states:
        return now + 1
    if "pending" in states and 0 <= now - proxy.updated_at < START_SECONDS_MAX:
        return now + 1
    changed_at = issuer_settings(view).updated_at
    return changed_at + SETTLE_SECONDS if changed_at <= now else now


def acme_agenda(view: View, sources: Mapping[str, Source], now: float) -> list[Due]:
    """Return the next request for each host; of those that are due, renewals come first."""
    settings, account, ready_at = issuer_settings(view), acme_account(view), _ready_time(view, now)
    agenda: list[tuple[float, bool, Due]] = []
    for host, source in sources.items():
        row = managed(view, ACME, host)
        if source != Source(ACME) or row is None or account is None:
            continue
        due = Due(schedule.order_time(row, settings, account), host, is_order=True)
        if not settings.uses_dns(host):
            due = replace(due, at=max(due.at, ready_at))
        check_at = max(row.check_at, schedule.retry_time(account.retry, settings))
        is_own = row.directory == settings.directory  # Another server knows nothing of it.
        if is_own and max(check_at, now) < schedule.renewal_time(row, settings):
            due = Due(check_at, host, is_order=False)
        agenda.append((max(due.at, now), not (due.is_order and row.chain_pem), due))
    return [due for _, _, due in sorted(agenda)]


def request_renewal(tx: Transaction, host: str, source: Source | None) -> None:
    """Have a host's certificate replaced at once, or its failed order repeated.

    Raises:
        NotFoundError: the host needs no certificate.
        PreconditionError: the cluster cannot issue it.
        TooManyRequestsError: the ACME server has asked to wait.
    """
    if source is None:
        raise NotFoundError("certificate", host)
    if source.issuer == SUPPLIED:
        raise PreconditionError(f"the certificate of {host} is from a secret: update that secret")
    if source.problem:
        raise PreconditionError(f"cannot order a certificate for {host}: {source.problem}")
    if source.issuer == CLUSTER and (hold := explain_hold(tx, tx.now)):
        raise PreconditionError(f"cannot renew the certificate of {host}: {hold}; {CLOCK_REMEDY}")
    row, account = managed(tx, source.issuer, host), acme_account(tx)
    if row is None:
        return  # The leader is about to issue the first one.
    if source.issuer == CLUSTER or account is None:
        tx.update(replace(row, renew_at=0.0))
        return
    for retry in (row.retry, account.retry):
        if (seconds := schedule.blocked_time(retry, issuer_settings(tx)) - tx.now) > 0:
            raise TooManyRequestsError(
                f"the ACME server has asked to wait for another {seconds:.0f} s: {retry.error}"
            )
    tx.update(replace(row, is_requested=True, retry=replace(row.retry, retry_at=0.0, error="")))
    tx.update(replace(account, retry=replace(account.retry, retry_at=0.0, error="")))
