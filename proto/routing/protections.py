"""The options that keep clients from a route, and the ports that lead around them. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from proto.databases.detection import DATABASE_PORTS
from proto.objects import PortConfig, PortMode, Service, ServiceSpec
from proto.routing.routes import Route, option_words, parse_routes, read_routes, split_routes
from proto.services.choices import PUBLISH_ADDRESS
from proto.services.portaddresses import read_addresses

LOGIN, ADDRESS = "requires a login (auth, forward-auth)", "checks the client's address (allow)"
_OPTIONS = {"auth": LOGIN, "forward-auth": LOGIN, "allow": ADDRESS}


def list_protections(route: Route) -> set[str]:
    """Return which of `LOGIN` and `ADDRESS` a route has."""
    options = route.options
    present = {LOGIN: options.auth or options.forward_auth, ADDRESS: options.allowed}
    return {text for text, value in present.items() if value}


def keep_protections(labels: Mapping[str, str], added: Iterable[str]) -> dict[str, list[str]]:
    """Return, for the text of each added route, the options to keep of the one that it replaces.

    Raises:
        InvalidError: an added route is invalid.
    """
    present = {route.name: route for route in read_routes(labels)[0]}
    kept = {}
    for text in (text for given in added for text in split_routes(given)):
        (route,) = parse_routes(text)
        old = present.get(route.name, route)
        lost = list_protections(old) - list_protections(route)
        kept[text] = [w for w in option_words(old) if _OPTIONS.get(w.partition("=")[0]) in lost]
    return kept


class Exposure(NamedTuple):
    """A port of a container that everybody can reach, and should not."""

    target: int
    bypasses_route: bool


def list_exposed(service: Service) -> dict[Exposure, str]:
    """Return the ports of databases and protected routes on all addresses, each with a message."""
    spec = service.spec
    is_on_host = any(place.target == "host" for place in spec.task.networks)
    if not service.endpoint.ports and not is_on_host:
        return {}
    guarded = {r.port: r.name for r in read_routes(spec.labels)[0] if list_protections(r)}
    opened = [(port, port) for port in guarded] if is_on_host else []
    opened += (
        (port.published_port or port.target_port, port.target_port)
        for port, address in list_addressed_ports(service)
        if port.protocol == "tcp" and not address
    )
    found = {}
    for number, target in opened:
        exposure = Exposure(target, target in guarded)
        if target in guarded:
            found[exposure] = f"port {number} answers without the checks of route {guarded[target]}"
        elif target in DATABASE_PORTS:
            found[exposure] = f"port {number} opens {DATABASE_PORTS[target]} to everybody"
    return found


def list_addressed_ports(service: Service) -> list[tuple[PortConfig, str]]:
    """Return a service's published ports, each with the nodes' address; "" means all."""
    labels = service.spec.labels
    common, address_of = PUBLISH_ADDRESS.of(labels), read_addresses(labels)
    return [
        (port, common)
        if port.publish_mode is PortMode.HOST
        else (port, address_of(port.protocol, port.published_port))
        for port in service.endpoint.ports
    ]


def list_opened(
    before: Iterable[ServiceSpec], after: Iterable[ServiceSpec]
) -> Iterator[tuple[str, str]]:
    """Yield each service that gets the requests of a protected route unchecked, with a message.

    A route may go to another service, get another name, or be removed so that a wider one takes
    over.
    """
    before = list(before)
    protected = {
        route.name: (spec.name, route)
        for spec in before
        for route in read_routes(spec.labels)[0]
        if list_protections(route)
    }
    served: dict[str, list[tuple[str, Route]]] = {}
    for spec in after if protected else ():
        for route in read_routes(spec.labels)[0]:
            served.setdefault(route.name, []).append((spec.name, route))
    known = {r.name for spec in before if protected for r in read_routes(spec.labels)[0]}
    for owner, old in protected.values():
        heirs = list(served.get(_find_successor(old.name, served), ()))
        if old.name not in served:
            own = [route for pairs in served.values() for name, route in pairs if name == owner]
            heirs += (p for r in _list_renamed(old, own, known) if (p := (owner, r)) not in heirs)
        for service, new in heirs:
            is_same = new.name == old.name
            lost = list_protections(old) - list_protections(new)
            why = "repeat the option to keep it" if is_same else f"route {new.name} takes its place"
            for text in sorted(lost) if is_same or service == owner else ():
                yield service, f"route {old.name} no longer {text}: {why}"


def _list_renamed(old: Route, routes: Collection[Route], known: Collection[str]) -> list[Route]:
    """Return the new ones of a service's routes that may be a removed one under another name."""
    added = [route for route in routes if route.name not in known]
    if any(route.port == old.port for route in routes):
        added = [route for route in added if route.port == old.port]
    kept = (r.path == old.path and list_protections(r) >= list_protections(old) for r in added)
    return [] if any(kept) else added


def _find_successor(name: str, served: Collection[str]) -> str:
    """Return the route that gets the requests of another; a wildcard only if the host has none."""
    host, slash, path = name.partition("/")
    if not any(other.partition("/")[0] == host for other in served):
        name = f"*.{host.partition('.')[2]}{slash}{path}"
    while name and name not in served:
        name = name.rpartition("/")[0]
    return name


def list_bypasses(old: ServiceSpec, new: ServiceSpec) -> Iterator[str]:
    """Yield a message for each new route of a service that opens a part of a protected one."""
    former = {route.name: route for route in read_routes(old.labels)[0]}
    for route in read_routes(new.labels)[0]:
        outer = former.get(_find_successor(route.name, former))
        if outer is not None and outer.name != route.name and outer.port == route.port:
            for text in sorted(list_protections(outer) - list_protections(route)):
                yield f"route {outer.name} {text}, and its new part {route.name} does not"
