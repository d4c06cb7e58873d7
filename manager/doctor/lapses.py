"""What is about to lapse: credentials, node certificates and backups. Pure.

`swarm doctor` and the rules of alerts both use these judgements.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from gotext.durations import human_duration
from manager.doctor.cluster import names_of
from manager.store import Transaction, View
from manager.store.backup_sets import get_target
from pki.chain import load_certificates
from proto.monitoring.checks import Check, some_of
from proto.objects import NANOSECONDS, BackupStatus, Node, NodeState
from proto.objects.alerts import BACKUP_STATUS_ID
from proto.system.storedtimes import is_future

DAY_SECONDS = 86_400
EXPIRY_WARNING_SECONDS = 7 * DAY_SECONDS
_WEB_WARNING_SECONDS = 21 * DAY_SECONDS
NODE_LIFE_SHARE_MIN = 0.15
"""A node renews its certificate while at least a fifth of its lifetime is left."""
BACKUP_GRACE_SECONDS = 2 * 3600
BACKUP_INTERVAL_SECONDS_MAX = 7 * DAY_SECONDS

CREDENTIAL_REMEDY = (
    "Issue a new one (swarm client create, swarm token create), give it to its user, and remove "
    "the old one."
)
NODE_REMEDY = "The node has failed to renew it: swarm info on that node shows why."
BACKUP_REMEDY = "See journalctl -u swarm-backup on the manager that takes the backups."


class Credential(NamedTuple):
    """A client certificate or API token; `kind` is `client` or `token`."""

    kind: str
    id: str
    name: str
    account_id: str
    issued_at: float
    expires_at: float

    @property
    def title(self) -> str:
        """What messages call it."""
        return f"{'client certificate' if self.kind == 'client' else 'API token'} {self.name}"


def find_expiring_credentials(view: View, now: float) -> list[Credential]:
    """Return those that have expired or soon will. Sign-ins are left out: they are meant to end."""
    clients = (
        Credential("client", row.id, row.name, row.account_id, row.created_at, row.valid_until)
        for row in view.clients
        if not row.is_session
    )
    tokens = (
        Credential("token", row.id, row.name, row.account_id, row.created_at, row.expires_at)
        for row in view.tokens
        if not row.is_session
    )
    found = (row for row in (*clients, *tokens) if row.expires_at - now < EXPIRY_WARNING_SECONDS)
    return sorted(found, key=lambda row: (row.expires_at, row.id))


def find_unrenewed_nodes(view: View, now: float) -> list[Node]:
    """Return the connected nodes that should have renewed their certificates by now."""
    lifetime = view.require_cluster().spec.node_cert_expiry_ns / NANOSECONDS
    margin = min(lifetime * NODE_LIFE_SHARE_MIN, EXPIRY_WARNING_SECONDS)
    return [
        node
        for node in view.nodes
        if node.status.state is NodeState.READY and 0 < node.certificate_until < now + margin
    ]


def judge_web_certificate(view: View, now: float) -> Check | None:
    """Object to the operator's certificate of the HTTPS port near its end: nothing renews it."""
    settings = view.web_settings
    if settings is None or not settings.certificate_pem:
        return None
    leaf = load_certificates(settings.certificate_pem.encode(), "the certificate")[0]
    begin, end = leaf.not_valid_before_utc, leaf.not_valid_after_utc
    if end.timestamp() - now >= min(_WEB_WARNING_SECONDS, (end - begin).total_seconds() / 3):
        return None
    what = f"The certificate of the HTTPS port is valid only until {end:%Y-%m-%d %H:%M} UTC."
    remedy = "Give it a new one: swarm web enable --cert FILE --key FILE."
    return Check("certificates", "warning", what, remedy)


def find_backup_deadline(status: BackupStatus | None) -> float | None:
    """Return when the next scheduled backup is late; None if none is expected."""
    if status is None or not status.scheduled_at:
        return None
    interval = min(max(status.interval_seconds, DAY_SECONDS), BACKUP_INTERVAL_SECONDS_MAX)
    return status.scheduled_at + interval + BACKUP_GRACE_SECONDS


def get_backup_status(view: View) -> BackupStatus | None:
    """Return the record of backups; None before the first."""
    return view.table(BackupStatus).get(BACKUP_STATUS_ID)


def record_backup(tx: Transaction, *, is_scheduled: bool) -> None:
    """Note that a client has stored a backup."""
    row = msgspec.structs.replace(
        get_backup_status(tx) or tx.create(BackupStatus()), last_at=tx.now
    )
    if is_scheduled:
        interval = tx.now - row.scheduled_at if row.scheduled_at else 0.0
        row = msgspec.structs.replace(row, scheduled_at=tx.now, interval_seconds=interval)
    tx.update(row)


def check_lapses(view: View, now: float) -> Iterator[Check]:
    """Yield the checks of `swarm doctor`."""
    if credentials := find_expiring_credentials(view, now):
        names = [f"{row.title} ({_describe_expiry(row.expires_at - now)})" for row in credentials]
        what = f"These credentials expire soon: {some_of(names)}."
        yield Check("certificates", "warning", what, CREDENTIAL_REMEDY)
    if nodes := find_unrenewed_nodes(view, now):
        what = "The node's certificate expires soon."
        yield Check("certificates", "warning", what, NODE_REMEDY, names_of(nodes))
    if check := judge_web_certificate(view, now):
        yield check
    status = get_backup_status(view)
    # A backup target has checks of its own.
    if get_target(view) is None or find_backup_deadline(status) is not None:
        yield _check_backup(status, now)


def _describe_expiry(seconds: float) -> str:
    return f"in {human_duration(seconds).lower()}" if seconds > 0 else "expired"


def _check_backup(status: BackupStatus | None, now: float) -> Check:
    schedule = "Schedule daily backups of the cluster and its volumes: swarm backup-target set."
    if status is None:
        return Check("backups", "advice", "No backup of the cluster is recorded.", schedule)
    what = f"The last backup was taken {human_duration(now - status.last_at).lower()} ago"
    deadline = find_backup_deadline(status)
    if deadline is None:
        return Check("backups", "advice", f"{what}, and none is scheduled.", schedule)
    if is_future(status.scheduled_at, now):
        what = "The last scheduled backup has a time in the future, so its age is unknown."
        return Check("backups", "warning", what, BACKUP_REMEDY)
    if now > deadline:
        return Check("backups", "warning", f"{what}; the scheduled one is late.", BACKUP_REMEDY)
    return Check("backups", "ok", f"{what}.")
