"""Turns fates into the checks of `swarm doctor` and the warnings of a plan. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from manager.store import View
from manager.store.volumes.slots import has_run
from manager.survival.fates import NO_QUORUM
from proto.monitoring.checks import Check, or_else_ok
from proto.objects import Service
from proto.services.survival import Fate, describe_fate, list_remedies

NODES_MIN = 3
"""Fewer nodes cannot fail over, which the check of the quorum says."""


def list_routed(view: View) -> list[Service]:
    """Return the services of the applications with routes, if the cluster is large enough."""
    routed = list(view.services.find("routed", True)) if len(view.nodes) >= NODES_MIN else []
    stacks = {key for key in view.services.keys("stack") if key} if routed else ()
    found = {service.id: service for service in routed}
    for members in (list(view.services.find("stack", stack)) for stack in stacks):
        if any(service.id in found for service in members):
            found |= {service.id: service for service in members}
    return [found[key] for key in sorted(found)]


def check_routes(fates: Sequence[Fate]) -> list[Check]:
    """Warn of each route that the loss of one node would take down."""
    found = (
        Check(
            "survival",
            "warning",
            f"If node {fate.node} dies, {describe_fate(fate)}.",
            f"To keep {fate.routes[0]} up, {'; '.join(list_remedies([fate]))}.",
            (fate.node,),
        )
        for fate in fates
        if fate.effect == "stops" and fate.routes
    )
    what = "Each route survives the loss of any one node."
    return or_else_ok("survival", found, what) if fates else []


def warn_of_stops(view: View, services: Sequence[Service], fates: Iterable[Fate]) -> list[str]:
    """Return the warnings for a stack that was just deployed in `view`."""
    # No deployment can help a cluster with too few managers.
    stops = [fate for fate in fates if set(fate.reasons) - {NO_QUORUM}]
    warnings = [
        f"if node {fate.node} dies, {describe_fate(fate)}; {'; '.join(list_remedies([fate]))}"
        for fate in stops
    ]
    if warnings and _has_unseen_image(view, services):
        warnings[-1] += "; a service that writes to its image's VOLUME stays on its node too"
    return warnings


def _has_unseen_image(view: View, services: Iterable[Service]) -> bool:
    """Only a node knows an image's volumes."""
    return any(not any(map(has_run, view.tasks.find("service_id", s.id))) for s in services)
