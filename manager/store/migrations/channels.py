"""Ties the alert channels that have only their author's name to that account. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.store.transaction import Transaction
from proto.objects import AlertChannel

_WITHOUT_ACCOUNT = "administrator"
_REMOVED = "removed"


def bind_authors(tx: Transaction) -> None:
    """Set `reader_id`. An account that is younger than a channel only has its author's name."""
    for row in [row for row in tx.table(AlertChannel) if row.author and not row.reader_id]:
        if row.author != _WITHOUT_ACCOUNT or row.is_restricted:
            named = tx.accounts.find("name", row.author)
            older = (account.id for account in named if account.created_at <= row.created_at)
            tx.update(replace(row, reader_id=next(older, _REMOVED)))
