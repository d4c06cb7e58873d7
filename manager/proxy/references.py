"""Finds the service that the `forward-auth` of a route names. Pure.

A name means the object of the service's own stack if there is one, and otherwise the cluster's.
"""

from __future__ import annotations

from manager.store import View
from proto.access.collections import is_within
from proto.errors import InvalidError
from proto.objects import Service, ServiceSpec, ownership_of
from proto.parsing.names import NAMESPACE_LABEL
from proto.routing.forwardauth import parse_auth_address
from proto.routing.proxy import Backend
from proto.routing.routes import read_routes


def find_authenticator(view: View, spec: ServiceSpec, address: str) -> Backend:
    """Return the service that a spec's `forward-auth` names.

    That service sees the clients' credentials and decides who is admitted, so it cannot belong to
    another team. The proxy calls it past its own restrictions, so one in a collection above has to
    agree. Only a routed port counts, whose tasks are drained and updated like any others.

    Raises:
        InvalidError: there is none. The message does not reveal the services of others.
    """
    name, port, _ = parse_auth_address(address)
    collection = ownership_of(spec.task).collection
    if (service := _find_service(view, spec, name)) is not None:
        other = ownership_of(service.spec.task).collection
        for route in read_routes(service.spec.labels)[0]:
            is_shared = route.shares_auth and is_within(collection, other)
            if route.port == port and (other == collection or is_shared):
                return Backend(
                    service_id=service.id,
                    service_name=service.spec.name,
                    port=port,
                    protocol=route.protocol,
                )
    raise InvalidError(
        f"forward-auth: found no service {name} with a route to port {port}; it must be in the "
        "same collection, or in one above with the route option shared-auth"
    )


def _find_service(view: View, spec: ServiceSpec, name: str) -> Service | None:
    collection, stack = ownership_of(spec.task).collection, spec.labels.get(NAMESPACE_LABEL)
    for service in view.services.find("name", f"{stack}_{name}") if stack else ():
        is_own = service.spec.labels.get(NAMESPACE_LABEL) == stack
        if is_own and ownership_of(service.spec.task).collection == collection:
            return service
    return next(view.services.find("name", name), None)
