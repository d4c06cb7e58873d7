"""Keeps the anonymous volumes and the host names that running tasks have. Pure."""

from __future__ import annotations

from manager.store.transaction import Transaction
from manager.store.volumes.locations import has_volumes


def keep_data(tx: Transaction) -> None:
    """Amend each service with data in place, so that none of its tasks is replaced."""
    for service in sorted(tx.services, key=lambda row: row.id):
        if service.spec.task.container.mounts or has_volumes(tx, service.spec):
            from manager.store.volumes.hostnames import record_hostnames  # noqa: PLC0415 -- only then
            from manager.store.volumes.specs.anonymous_data import adopt_volumes  # noqa: PLC0415 -- only then

            adopt_volumes(tx, record_hostnames(tx, service))
