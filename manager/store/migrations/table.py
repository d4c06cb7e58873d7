"""The ordered list of the cluster's migrations. Pure."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from manager.store.migrations import bindings, channels, data, encodings, roles, rows
from manager.store.transaction import Transaction

MIGRATIONS: tuple[tuple[int, Callable[[Transaction], None]], ...] = (
    (14, bindings.bind_volumes),
    (20, roles.grant_purge),
    (21, bindings.bind_leftover_homes),
    (21, data.keep_data),
    (21, rows.add_causes),
    (21, rows.add_asked_versions),
    (21, encodings.convert_route_secrets),
    (21, channels.bind_authors),
    (21, rows.turn_on_refusals),
    (21, rows.keep_node_ports),
)
"""Each migration, after the first level whose states do not need it."""


def convert_state(tx: Transaction, level: int) -> None:
    """Raise the state to at least `level`, and run the migrations that it needs."""
    stored = tx.feature_level
    tx.allow_parts()
    tx.update(replace(tx.require_cluster(), feature_level=max(stored, level)))
    for needless_from, migrate in MIGRATIONS:
        if stored < needless_from:
            migrate(tx)
