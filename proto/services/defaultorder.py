"""Says which services update start-first although their user has named no order. Pure.

With Docker's default, stop-first, a routed service with one replica answers no requests during an
update. Managers apply this rule to a spec without update settings and reservations. To any other,
the client applies it (`stack.conversion.order`), and adds a label: such an order holds only while
the rule does, and where two tasks fit.
"""

from __future__ import annotations

from collections.abc import Mapping

UPDATE_ORDER_LABEL = "default.swarm.update-order"
ROLLBACK_ORDER_LABEL = "default.swarm.rollback-order"
START_FIRST = "start-first"


def defaults_to_start_first(
    *, has_route: bool, is_job: bool, keeps_writes: bool, has_fixed_address: bool
) -> bool:
    """Tell whether two tasks at once would help a service's clients, and do no harm."""
    return has_route and not (is_job or keeps_writes or has_fixed_address)


def has_default_order(labels: Mapping[str, str], *, is_rollback: bool = False) -> bool:
    """Tell whether the client has chosen start-first for a service's updates, or its rollbacks."""
    return labels.get(ROLLBACK_ORDER_LABEL if is_rollback else UPDATE_ORDER_LABEL) == START_FIRST
