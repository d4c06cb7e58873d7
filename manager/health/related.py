"""Which services another one needs. Only its own collection counts, since texts name them."""

from __future__ import annotations

from manager.access.places import collection_of_service
from manager.store import View
from proto.ids import ServiceID
from proto.objects import Service
from proto.parsing.names import NAMESPACE_LABEL
from proto.routing.routes import read_routes
from proto.services.dependencies import dependencies_of


def get_stack(service: Service) -> str:
    """Return the name of a service's stack; "" if it has none."""
    return service.spec.labels.get(NAMESPACE_LABEL, "")


def find_named(view: View, service: Service, name: str) -> Service | None:
    """Return the service that another one means by a name: first the one in its own stack."""
    rows = (
        r for key in (f"{get_stack(service)}_{name}", name) for r in view.services.find("name", key)
    )
    return next(
        (r for r in rows if collection_of_service(r) == collection_of_service(service)), None
    )


def list_dependencies(view: View, service: Service) -> set[ServiceID]:
    """Return the services that one depends on or authenticates with, also indirectly."""
    found, queue = {service.id}, [service]
    while queue:
        row = queue.pop()
        logins = (route.options.forward_auth for route in read_routes(row.spec.labels)[0])
        names = (login.partition(":")[0] for login in logins if login)
        for name in (*dependencies_of(row.spec.labels), *names):
            if (other := find_named(view, row, name)) is not None and other.id not in found:
                found.add(other.id)
                queue.append(other)
    return found - {service.id}


def list_related(view: View, service: Service) -> set[ServiceID]:
    """Return a service's dependencies and the rest of its stack, as many files declare none."""
    stack, collection = get_stack(service), collection_of_service(service)
    rows = view.services.find("stack", stack) if stack else ()
    peers = {row.id for row in rows if collection_of_service(row) == collection}
    return (peers | list_dependencies(view, service)) - {service.id}
