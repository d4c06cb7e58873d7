"""The labels that say that Swarm's client, not the user, has chosen the order start-first. Pure.

Such an order holds only where two tasks are harmless and fit. Managers of 0.3 deny restricted users
an unknown label that begins with `swarm.`, so these have another prefix.
"""

from __future__ import annotations

from collections.abc import Mapping

UPDATE_ORDER_LABEL = "default.swarm.update-order"
ROLLBACK_ORDER_LABEL = "default.swarm.rollback-order"
START_FIRST = "start-first"


def has_default_order(labels: Mapping[str, str], *, is_rollback: bool = False) -> bool:
    """Tell whether the client has chosen start-first for a service's updates, or its rollbacks."""
    return labels.get(ROLLBACK_ORDER_LABEL if is_rollback else UPDATE_ORDER_LABEL) == START_FIRST
