"""Names what is open although it is closed by default, for `swarm doctor`. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.store import View
from proto.access.collections import ROOT
from proto.monitoring.checks import Check
from proto.objects import ownership_of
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


def check_reach(view: View) -> Iterator[Check]:
    """Name the services of users that still reach the nodes' ports, and what others may reach."""
    unfenced = filter(None, map(view.services.get, view.require_cluster().unfenced_services))
    for service in sorted(unfenced, key=lambda service: service.spec.name):
        if not service.run_of and not ownership_of(service.spec.task).reaches_nodes:
            name = service.spec.name
            yield Check(
                "security",
                "failure",
                f"Service {name} still reaches all ports of the nodes, although its author lacks "
                "host.access.",
                f"Allow what it needs, as with swarm update --reach {name}=nodes:5432, or close "
                f"them with swarm update --reach {name}=none.",
            )
    for key, texts in view.require_cluster().spec.reach.items():
        allowed = view.services.get(key)
        if allowed is not None or key.startswith(ROOT):
            whom = f"Collection {key}" if allowed is None else f"Service {allowed.spec.name}"
            remedy = "Change this with swarm update --reach."
            yield Check("security", "advice", f"{whom} may reach {', '.join(texts)}.", remedy)
