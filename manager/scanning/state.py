"""Validates and applies the changes of the scanner's part of the replicated state. Pure."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection
from typing import assert_never
from urllib.parse import urlsplit

import msgspec

from manager.store import Transaction, View
from proto.errors import InvalidError, NotFoundError, ResourceExhaustedError
from proto.images.scanchanges import (
    Dismiss,
    RecordDatabase,
    RecordFailure,
    RecordScan,
    ScanChange,
    SetSchedule,
    Undismiss,
)
from proto.objects import Dismissal, ScanReport, VulnDatabase
from proto.objects.scanning import VULN_DATABASE_ID
from proto.system.storedtimes import find_due_time
from proto.text import printable, quoted

DISMISSALS_MAX = 2_000
DISMISSAL_DAYS_MAX = 366
REASON_CHARACTERS_MAX = 500
ARCHIVES_MAX = 32
"""How many files or URLs one update may have."""

INTERVAL_SECONDS_MIN, INTERVAL_SECONDS_MAX = 60, 366 * 86_400
RETRY_SECONDS = 3600.0
"""A failed download is repeated after this time, unless the interval is shorter."""

UNUSED_REPORT_SECONDS = 86_400.0
UNUSED_REPORTS_MAX = 200
"""How many inventories are kept of images that neither the store nor a task has."""

DEFAULT_URLS = tuple(
    f"https://osv-vulnerabilities.storage.googleapis.com/{ecosystem}/all.zip"
    for ecosystem in (
        *("Debian", "Ubuntu", "Alpine", "Wolfi", "Chainguard", "Red%20Hat", "Rocky%20Linux"),
        *("AlmaLinux", "SUSE", "openSUSE", "Mageia", "PyPI", "npm", "Go", "Maven", "Bitnami"),
    )
)

_ID_LENGTH = 16
_NAME = re.compile(r"[A-Za-z][-A-Za-z0-9_:.]{2,255}")
_URL = re.compile(r"[!-~]{1,2000}")

replace = msgspec.structs.replace


def database_of(view: View) -> VulnDatabase:
    """Return the row of the database; one without a file before the first update."""
    return view.table(VulnDatabase).get(VULN_DATABASE_ID) or VulnDatabase(id=VULN_DATABASE_ID)


def next_update_at(database: VulnDatabase) -> float | None:
    """Return when the next download is due; None without a schedule."""
    if not database.interval_seconds:
        return None
    if database.failed_at:
        return database.failed_at + min(RETRY_SECONDS, database.interval_seconds)
    if database.is_download_due or not database.images:
        return database.updated_at
    return database.imported_at + database.interval_seconds


def is_update_due(database: VulnDatabase, now: float) -> bool:
    """Tell whether the schedule asks for a download."""
    due_at = next_update_at(database)
    return due_at is not None and find_due_time(due_at, database.interval_seconds, now) <= now


def check_urls(urls: Collection[str]) -> None:
    """Refuse URLs that cannot be downloaded, or that may hold a secret: all users can read them."""
    if len(urls) > ARCHIVES_MAX:
        raise InvalidError(f"an update may have at most {ARCHIVES_MAX} URLs")
    for url in urls:
        if "@" in url or "?" in url:
            raise InvalidError("a URL of advisories may have neither credentials nor a query")
        try:
            parts = urlsplit(url)
            is_valid = parts.scheme in {"http", "https"} and parts.hostname and parts.port != 0
        except ValueError:
            is_valid = False
        if not is_valid or not _URL.fullmatch(url):
            raise InvalidError(f"{quoted(url)} is not an HTTP or HTTPS URL")


def check_dismissal(dismissal: Dismissal, now: float) -> None:
    """Refuse a dismissal without a vulnerability, a reason or an expiry."""
    if not _NAME.fullmatch(dismissal.vulnerability):
        raise InvalidError(f"{quoted(dismissal.vulnerability)} is not the ID of a CVE or advisory")
    if not dismissal.reason:
        raise InvalidError("a dismissal needs a reason")
    for name, text in (("reason", dismissal.reason), ("package", dismissal.package)):
        if len(text) > REASON_CHARACTERS_MAX or not text.isprintable():
            raise InvalidError(
                f"the {name} must be one line of at most {REASON_CHARACTERS_MAX} characters"
            )
    if not now < dismissal.expires_at <= now + DISMISSAL_DAYS_MAX * 86_400:
        raise InvalidError(
            f"a dismissal needs an expiry in the future, at most {DISMISSAL_DAYS_MAX} days from now"
        )


def apply_change(tx: Transaction, wanted: ScanChange) -> None:
    """Store a change. The manager that asks for it has checked the caller's rights."""
    old = database_of(tx)
    match change := wanted.change:
        case RecordScan(report=report):
            _record_scan(tx, report)
        case RecordDatabase(database=new):
            _require_file(tx, new.images)
            new = replace(new, urls=old.urls, interval_seconds=old.interval_seconds)
            _put(tx, replace(new, imported_at=tx.now))
        case RecordFailure(error=error):
            _put(tx, replace(old, failed_at=tx.now, error=printable(error, 1000)))
        case SetSchedule():
            _put(tx, _scheduled(old, change))
        case Dismiss(dismissal=dismissal):
            _dismiss(tx, dismissal)
        case Undismiss():
            if change.id in tx.table(Dismissal):
                tx.delete(Dismissal, change.id)
        case _:
            assert_never(change)


def _put(tx: Transaction, row: ScanReport | VulnDatabase | Dismissal) -> None:
    old = tx.table(type(row)).get(row.id)
    if old is None:
        tx.create(row)
    else:
        tx.update(
            replace(row, version=old.version, created_at=old.created_at, updated_at=old.updated_at)
        )


def _require_file(tx: Transaction, digests: tuple[str, ...]) -> None:
    if len(digests) != 1 or digests[0] not in tx.images:
        raise NotFoundError("file", "", "the result was removed before it was recorded: try again")


def _record_scan(tx: Transaction, report: ScanReport) -> None:
    _require_file(tx, report.images)
    old = tx.table(ScanReport).get(report.id) or report
    tasks = tuple(sorted({*old.tasks, *report.tasks}))
    _put(tx, replace(report, tasks=tasks, kept_until=max(old.kept_until, report.kept_until)))


def _scheduled(database: VulnDatabase, change: SetSchedule) -> VulnDatabase:
    urls = database.urls if change.urls is None else tuple(dict.fromkeys(change.urls))
    seconds = (
        database.interval_seconds if change.interval_seconds is None else change.interval_seconds
    )
    check_urls(urls)
    if seconds and not INTERVAL_SECONDS_MIN <= seconds <= INTERVAL_SECONDS_MAX:
        raise InvalidError("the interval must be between a minute and a year, or 0 for never")
    if urls != database.urls:
        database = replace(database, failed_at=0.0, error="", is_download_due=True)
    return replace(database, urls=urls, interval_seconds=seconds)


def dismissal_id(row: Dismissal) -> str:
    """Return the ID of a dismissal, which is the same for all that hide the same findings."""
    scope = (row.vulnerability.upper(), row.collection, row.repository, row.package)
    return hashlib.sha256(msgspec.json.encode(scope)).hexdigest()[:_ID_LENGTH]


def _dismiss(tx: Transaction, new: Dismissal) -> None:
    check_dismissal(new, tx.now)
    for row in list(tx.table(Dismissal)):
        if row.expires_at <= tx.now and row.id != new.id:
            tx.delete(Dismissal, row.id)
    if new.id not in tx.table(Dismissal) and len(tx.table(Dismissal)) >= DISMISSALS_MAX:
        raise ResourceExhaustedError(
            f"the cluster has {DISMISSALS_MAX} dismissals, which is the limit: remove some with "
            "swarm vuln undismiss"
        )
    _put(tx, new)


def tidy_reports(view: View, running: Collection[str], now: float) -> dict[str, ScanReport | None]:
    """Return the reports that change, given the keys of the running tasks; None deletes one."""
    changes: dict[str, ScanReport | None] = {}
    unused = []
    for report in view.table(ScanReport):
        tasks = tuple(key for key in report.tasks if key in running)
        if tasks != report.tasks:  # A service that restarts comes back to its image.
            kept_until = (
                report.kept_until if report.id in view.images else now + UNUSED_REPORT_SECONDS
            )
            changes[report.id] = replace(report, tasks=tasks, kept_until=kept_until)
        elif not tasks and report.id not in view.images:
            unused.append(report)
    unused.sort(key=lambda report: (-report.kept_until, report.id))
    for rank, report in enumerate(unused):
        if rank >= UNUSED_REPORTS_MAX or report.kept_until <= now:
            changes[report.id] = None
    return changes
