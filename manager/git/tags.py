"""Decides about services that poll their image's tag in an outside registry."""

from __future__ import annotations

import msgspec

from manager.store import Transaction, View
from manager.store.backup_sets import awaits_takeover
from proto.images.imagestore import stored_digest
from proto.images.references import parse_reference
from proto.objects import PolledTag, Service
from proto.services.choices import UPDATE_POLL

POLL_SECONDS_MIN = 5.0

replace = msgspec.structs.replace


def find_polled_tag(service: Service) -> str:
    """Return the name and tag that a service polls; "" if it has no tag, or one of the store."""
    container = service.spec.task.container
    if not UPDATE_POLL.of(service.spec.labels) or stored_digest(container):
        return ""
    reference = parse_reference(container.image)
    if reference.digest and not reference.tag:
        return ""
    return reference._replace(digest="").tagged().familiar


def list_intervals(view: View) -> dict[str, float]:
    """Return the seconds between the polls of each service that is to be polled, by its ID."""
    if awaits_takeover(view):
        return {}
    return {
        service.id: max(UPDATE_POLL.of(service.spec.labels), POLL_SECONDS_MIN)
        for service in view.services.find("polled", True)
        if find_polled_tag(service)
    }


def is_update_due(view: View, service: Service, image: str, digest: str) -> bool:
    """Tell whether a service gets the digest that a tag has; after a rollback it does not again."""
    row = view.table(PolledTag).get(service.id)
    was_given = row is not None and (row.image, row.digest) == (image, digest)
    has_it = parse_reference(service.spec.task.container.image).digest == digest
    is_polled = find_polled_tag(service) == image and not awaits_takeover(view)
    return is_polled and not was_given and not has_it


def record_poll(tx: Transaction, service_id: str, image: str, digest: str, error: str) -> None:
    """Remember the digest that a service was given, or since when its polls fail."""
    if service_id not in tx.services:
        return
    row = tx.table(PolledTag).get(service_id) or tx.create(PolledTag(service_id))
    if row.image != image:
        row = replace(row, image=image, digest="", failing_since=0.0)
    if error:
        tx.update(replace(row, error=error, failing_since=row.failing_since or tx.now))
    else:
        tx.update(replace(row, digest=digest, error="", failing_since=0.0))


def list_obsolete(view: View) -> list[str]:
    """Return the IDs of the rows whose services are gone. A rollback may bring a label back."""
    return sorted(row.id for row in view.table(PolledTag) if row.id not in view.services)
