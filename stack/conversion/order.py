"""Chooses start-first for a routed service whose user has named no order. Pure.

Managers do so by themselves only for a spec without settings and reservations. For any other spec,
the API's default has to stay Docker's, so the client writes the order, and a label that marks it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from proto.networking.fixed_addresses import has_fixed_address
from proto.services.defaultorder import (
    ROLLBACK_ORDER_LABEL,
    START_FIRST,
    UPDATE_ORDER_LABEL,
    defaults_to_start_first,
)

UPDATE, ROLLBACK = "UpdateConfig", "RollbackConfig"
_LABELS = {UPDATE: UPDATE_ORDER_LABEL, ROLLBACK: ROLLBACK_ORDER_LABEL}


def choose_orders(
    spec: dict[str, Any], named: Collection[str], former: Mapping[str, Any] | None = None
) -> None:
    """Set the default orders in a spec of the Engine API, or take back those that became unsafe.

    Args:
        spec: is changed in place.
        named: those of `UPDATE` and `ROLLBACK` for which a file or a flag names an order.
        former: the stored spec that flags have changed. Its orders stay, unless they are defaults.
    """
    labels, is_harmless = dict(spec.get("Labels") or {}), _may_overlap(spec)
    # Versions that must not overlap in an update must not do so in a rollback.
    is_ruled_out = False
    for policy, label in _LABELS.items():
        config, stored = spec.get(policy), (former or {}).get(policy)
        was_default = labels.pop(label, "") == START_FIRST
        is_kept = stored is not None and not (was_default and stored.get("Order") == START_FIRST)
        if policy in named or is_kept:
            is_ruled_out = (config or {}).get("Order") != START_FIRST
        elif config is not None:
            if is_harmless and not is_ruled_out:
                config["Order"] = labels[label] = START_FIRST
            elif was_default:
                config["Order"] = "stop-first"
        elif is_harmless and not is_ruled_out and _has_reservations(spec):
            is_old = former is not None and _may_overlap(former) and _has_reservations(former)
            if was_default or not is_old:
                labels[label] = START_FIRST
    if labels != (spec.get("Labels") or {}):
        spec["Labels"] = labels


def _may_overlap(spec: Mapping[str, Any]) -> bool:
    """Read the facts for the rule from JSON. Managers also see the volumes that they add."""
    task, labels = spec.get("TaskTemplate") or {}, spec.get("Labels") or ()
    mounts = (task.get("ContainerSpec") or {}).get("Mounts") or ()
    options = (place.get("DriverOpts") or {} for place in task.get("Networks") or ())
    return defaults_to_start_first(
        has_route=any(name.split(".")[:2] == ["swarm", "route"] for name in labels),
        is_job=bool({"ReplicatedJob", "GlobalJob"} & set(spec.get("Mode") or ())),
        keeps_writes=not all(m.get("ReadOnly") or m.get("Type") == "tmpfs" for m in mounts),
        has_fixed_address=any(map(has_fixed_address, options)),
    )


def _has_reservations(spec: Mapping[str, Any]) -> bool:
    resources = (spec.get("TaskTemplate") or {}).get("Resources") or {}
    return any((resources.get("Reservations") or {}).values())
