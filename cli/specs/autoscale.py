"""Sets the rule by which a service is scaled, in the Engine's JSON. Pure."""

from __future__ import annotations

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
    rule, replicated = scaling_rule(labels), (spec.get("Mode") or {}).get("Replicated")
    if "replicas" not in flags and rule is not None and replicated is not None:
        replicated["Replicas"] = rule.within(replicated.get("Replicas", 1))
