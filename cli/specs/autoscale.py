"""Sets the rule by which a service is scaled, in the Engine's JSON. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cli.parsing.flags import Flags
from proto.services.autoscaling import AUTOSCALE, scaling_rule

OFF = "off"


def apply_autoscale(spec: dict[str, Any], flags: Flags) -> None:
    """Set or remove the rule; bring the replicas between its limits, unless the user gave them.

    Raises:
        InvalidError: the rule cannot be understood.
    """
    if "autoscale" not in flags:
        return
    labels = {key: text for key, text in (spec.get("Labels") or {}).items() if key != AUTOSCALE}
    if flags.text("autoscale") != OFF:
        labels[AUTOSCALE] = flags.text("autoscale")
    spec["Labels"] = labels
    scaling_rule(labels)
    if "replicas" not in flags:
        keep_replicas(spec, spec)


def keep_replicas(spec: dict[str, Any], former: Mapping[str, Any]) -> None:
    """Give a spec with a rule the replicas of a former one, as far as its limits allow.

    Raises:
        InvalidError: the rule cannot be understood.
    """
    rule = scaling_rule(spec.get("Labels") or {})
    new, old = ((one.get("Mode") or {}).get("Replicated") for one in (spec, former))
    if rule is not None and new is not None and old is not None:
        new["Replicas"] = rule.within(old.get("Replicas", 1))
