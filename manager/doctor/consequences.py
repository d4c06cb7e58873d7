"""Names what the check of consequences has let through, for `swarm doctor`. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.store import View
from proto.monitoring.checks import Check
from proto.routing.protections import list_exposed


def check_exposure(view: View) -> Iterator[Check]:
    """Name the open ports of databases and protected routes, and a cluster that only warns."""
    for service in sorted(view.services, key=lambda service: service.spec.name):
        for _, text in sorted(list_exposed(service).items()):
            remedy = "Remove the port, or publish it on 127.0.0.1; other services do not need it."
            yield Check("security", "warning", f"Service {service.spec.name}: {text}.", remedy)
    if not view.refuses_harm:
        what = "A change that leaves data behind or opens a route is made, with only a warning."
        yield Check("security", "warning", what, "Run swarm update --refuse-harm=true.")
