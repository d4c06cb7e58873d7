"""The queue of webhook calls and of service updates. Pure.

The transaction that changes a repository also adds its deliveries, so a lost leader loses none.
"""

from __future__ import annotations

import math

import msgspec

from manager.access.channels import explain_webhook_suspension
from manager.store import Transaction, View
from manager.store.images.repositories import split_name, subject_of_tag
from proto.images.imagestore import stored_digest
from proto.objects import Delivery, Repository, Service
from proto.services.choices import UPDATE_ON_PUSH
from proto.system.backoff import compute_pause
from proto.system.storedtimes import is_future

ATTEMPTS_MAX = 12
RETRY_SECONDS_MIN = 2.0
"""The pause after the first failure. It doubles, so the last attempt comes after about an hour."""

DELIVERIES_MAX = 1_000
"""How many pending and failed deliveries a repository has; the oldest then make room."""
FAILED_SECONDS = 7 * 86_400.0
"""How long a delivery is listed after its last attempt."""

replace = msgspec.structs.replace


def announce(
    tx: Transaction, repository: Repository, action: str, tag: str, digest: str, *, actor: str
) -> None:
    """Queue a change of a repository for its webhooks, and for the services that follow the tag."""
    for webhook in repository.webhooks:
        if explain_webhook_suspension(tx, repository, webhook):
            continue
        _make_room(tx, repository.id)
        tx.create(
            Delivery(
                id=f"{webhook.id}-{tx.version}-{action}-{tag or digest}",
                repository=repository.id,
                webhook_id=webhook.id,
                action=action,
                tag=tag,
                digest=digest,
                actor=actor,
                sequence=tx.version,
                due_at=tx.now,
            )
        )
    if action == "push":
        update_followers(tx, repository.id, tag, digest)


def _make_room(tx: Transaction, name: str) -> None:
    if tx.deliveries.count("repository", name) >= DELIVERIES_MAX:
        rows = sorted(tx.deliveries.find("repository", name), key=lambda row: row.sequence)
        for row in rows[: DELIVERIES_MAX // 10]:
            tx.delete(Delivery, row.id)


def followed_tag(view: View, service: Service) -> tuple[str, str] | None:
    """Return the repository and tag whose pushes update a service."""
    container = service.spec.task.container
    is_wanted = UPDATE_ON_PUSH.of(service.spec.labels) == "true"
    parts = split_name(view, container.image) if is_wanted and stored_digest(container) else None
    return None if parts is None or not parts[1] else parts[:2]


def update_followers(tx: Transaction, name: str, tag: str, digest: str) -> None:
    """Queue an update of each service that follows a tag."""
    if not tag or subject_of_tag(tag):
        # This may be the signature that a policy is waiting for.
        for service_id in tx.services.find_ids("on_push", True):
            row = tx.deliveries.get(service_id)
            if row is not None and row.repository == name and row.attempts:
                tx.update(replace(row, attempts=0, due_at=tx.now))
        return
    for service in tx.services.find("on_push", True):
        if followed_tag(tx, service) == (name, tag):
            if service.id in tx.deliveries:
                tx.delete(Delivery, service.id)
            tx.create(
                Delivery(
                    id=service.id,
                    repository=name,
                    service_id=service.id,
                    action="push",
                    tag=tag,
                    digest=digest,
                    sequence=tx.version,
                    due_at=tx.now,
                )
            )


def due_deliveries(view: View, now: float) -> list[Delivery]:
    """Return the oldest pending delivery of each webhook and service, if its time has come."""
    first: dict[str, Delivery] = {}
    for row in sorted(view.deliveries, key=lambda row: (row.sequence, row.id)):
        if row.due_at:
            first.setdefault(row.webhook_id or row.service_id, row)
    return [row for row in first.values() if row.due_at <= now or is_future(row.updated_at, now)]


def record_attempt(tx: Transaction, attempted: Delivery, error: str) -> None:
    """Remove a delivery that has succeeded, or plan its next attempt."""
    row = tx.deliveries.get(attempted.id)
    if row is None or row.sequence != attempted.sequence:
        return
    if not error:
        tx.delete(Delivery, row.id)
    elif row.version == attempted.version:
        pause = compute_pause(row.attempts, RETRY_SECONDS_MIN, math.inf)
        due_at = tx.now + pause if row.attempts + 1 < ATTEMPTS_MAX else 0.0
        tx.update(replace(row, attempts=row.attempts + 1, due_at=due_at, error=error))


def forgotten(view: View, now: float) -> list[str]:
    """Return the IDs of the failed deliveries that are no longer listed."""
    failed = (row for row in view.deliveries if not row.due_at)
    return sorted(row.id for row in failed if now - row.updated_at >= FAILED_SECONDS)
