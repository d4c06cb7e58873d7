"""Stores what the ACME child process reports. Pure."""

from __future__ import annotations

from typing import assert_never

from msgspec.structs import replace

from manager.certificates import schedule
from manager.certificates.settings import acme_account
from manager.certificates.supplied import read_supplied
from manager.controllers.certificates.messages import (
    Failed,
    Issued,
    Job,
    Ordered,
    Registered,
    RenewalInfo,
    Result,
)
from manager.store import Transaction
from proto.objects.certificates import AcmeAccount, AcmeOrder, AcmeRetry, ManagedCertificate
from proto.text import printable

ERROR_CHARACTERS_MAX = 600


def record(tx: Transaction, job: Job, message: Result | Ordered) -> None:
    """Apply a message to the present rows, which may have changed since the job began."""
    account = acme_account(tx)
    assert account is not None
    if isinstance(message, Registered):
        version = job.settings.version
        tx.update(replace(account, url=message.url, settings_version=version, retry=AcmeRetry()))
        return
    if job.certificate is None:
        assert isinstance(message, Failed)
        tx.update(replace(account, retry=_retry(account.retry, job, message, tx.now)))
        return
    row = tx.table(ManagedCertificate).get(job.certificate.id) or tx.create(job.certificate)
    match message:
        case Ordered():
            tx.update(replace(row, order=AcmeOrder(message.url, job.account.url, message.key_pem)))
        case Issued():
            tx.update(_issued(row, job, message, tx.now))
            if account.retry.blocked_until <= tx.now:
                tx.update(replace(account, retry=AcmeRetry()))
        case RenewalInfo(window, retry_seconds):
            tx.update(schedule.with_renewal_info(row, window, retry_seconds, tx.now))
        case Failed() if job.is_order:
            tx.update(_failed(row, job, message, tx.now))
            tx.update(_after_failed_order(account, job, message, tx.now))
        case Failed():
            tx.update(schedule.with_renewal_info(row, None, message.retry_seconds, tx.now))
        case _:
            assert_never(message)


def _retry(retry: AcmeRetry, job: Job, failed: Failed, now: float) -> AcmeRetry:
    reason = "rejected" if failed.is_final else "unavailable"
    return schedule.after_failure(
        retry,
        job.settings,
        now,
        error=printable(failed.message, ERROR_CHARACTERS_MAX),
        reason="rate_limited" if failed.is_rate_limit else reason,
        retry_seconds=failed.retry_seconds,
        is_account_lost=failed.is_account_lost,
    )


def _failed(row: ManagedCertificate, job: Job, failed: Failed, now: float) -> ManagedCertificate:
    order = None if failed.is_final else row.order
    return replace(row, order=order, retry=_retry(row.retry, job, failed, now))


def _after_failed_order(account: AcmeAccount, job: Job, failed: Failed, now: float) -> AcmeAccount:
    if failed.is_account_lost:
        return replace(account, url="")
    if not failed.is_shared:
        return account
    seconds = min(failed.retry_seconds, schedule.SHARED_PAUSE_SECONDS_MAX)
    # The backoff of one host must not grow for all, so only the first step applies.
    retry = replace(account.retry, failures=0)
    return replace(account, retry=_retry(retry, job, replace(failed, retry_seconds=seconds), now))


def _issued(row: ManagedCertificate, job: Job, issued: Issued, now: float) -> ManagedCertificate:
    key_pem = row.order.key_pem if row.order else ""
    found = read_supplied(issued.chain_pem.encode(), key_pem.encode())
    problem = found.problem_for(row.host)
    if not problem and found.not_after <= now:
        problem = "it has expired by the leader's clock"
    if problem:
        message = f"the ACME server has sent an unusable certificate: {problem}"
        return _failed(row, job, Failed(message, is_final=True), now)
    new = replace(
        row,
        chain_pem=found.chain_pem,
        key_pem=found.key_pem,
        not_before=found.not_before,
        not_after=found.not_after,
        directory=job.settings.directory,
        is_requested=False,
        order=None,
        retry=AcmeRetry(),
    )
    return schedule.with_renewal(new, now)
