"""Adds to a spec what keeps its service with its data, whichever client has sent it. Pure.

A service without mounts loads none of the rules.
"""

from __future__ import annotations

from collections.abc import Mapping

from manager.store import View
from manager.store.volumes.locations import has_volumes
from proto.objects import Service, ServiceSpec
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.choices import KEEP_VOLUMES
from proto.services.consequences import Consequence
from proto.volumes.anonymous import FROM_LABEL, has_named_volumes
from proto.volumes.hostpaths import PathReports, list_tied_paths, unpin

# ruff: noqa: PLC0415 -- see above


def name_volumes(
    view: View, spec: ServiceSpec, deployed: Mapping[str, ServiceSpec] | None = None
) -> ServiceSpec:
    """Name the anonymous volumes of a spec; `deployed` has the specs of its deployment by name."""
    former = view.services.find("name", spec.name)
    has_names = any(has_named_volumes(row.spec.task.container) for row in former)
    if not (has_names or has_volumes(view, spec) or FROM_LABEL in spec.task.container.labels):
        return spec
    from manager.store.volumes.specs import anonymous_data

    return anonymous_data.name_volumes(view, spec, deployed)


def keep_home(
    view: View, spec: ServiceSpec, service: Service | None, paths: PathReports | None
) -> tuple[ServiceSpec, list[str], list[Consequence]]:
    """Tie one service to the node with its paths; also return the notes and harms of that."""
    if not list_tied_paths(spec):
        # A project's service may be there for the others.
        return (spec if KEEP_VOLUMES in spec.task.container.labels else unpin(spec)), [], []
    from manager.control.specs.together import Request, plan_homes

    former = [] if service is None else [service]
    stack = spec.labels.get(NAMESPACE_LABEL)
    if (
        stack
        and not unpin(spec).task.placement.constraints
        and not any(list_tied_paths(s.spec) for s in former)
    ):
        former += (
            s for s in view.services.find("stack", stack) if s is not service and view.shows(s)
        )
    homes = plan_homes(view, Request([spec], former, paths))
    return homes.apply(spec), homes.notes, homes.consequences
