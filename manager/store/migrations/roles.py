"""Gives `volume.purge` to whoever could remove volumes before there was a trash. Pure."""

from __future__ import annotations

from msgspec.structs import replace

from manager.store.transaction import Transaction

_PURGE, _REMOVING = "volume.purge", frozenset({"volume.remove", "volume.prune"})


def grant_purge(tx: Transaction) -> None:
    """Amend the custom roles and narrowed tokens of a cluster."""
    for role in [row for row in tx.roles if not _REMOVING.isdisjoint(row.actions)]:
        tx.update(replace(role, actions=tuple(sorted({*role.actions, _PURGE}))))
    for token in [row for row in tx.tokens if not _REMOVING.isdisjoint(row.actions)]:
        tx.update(replace(token, actions=tuple(sorted({*token.actions, _PURGE}))))
