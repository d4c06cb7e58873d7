"""Finds routes that lose a protection, and ports that a change opens. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.control.consequences.change import Change
from manager.store import View
from proto.objects import Service
from proto.routing.protections import list_bypasses, list_exposed, list_opened, list_protections
from proto.routing.routes import read_routes
from proto.services.consequences import Consequence, Grade, Harm


def find_opened_routes(change: Change) -> Iterator[Consequence]:
    """Yield the routes whose requests a service would answer with fewer checks."""
    former = [old.spec for old, _ in change.pairs if old is not None]
    for name, message in list_opened(former, [new.spec for new in change.list_remaining()]):
        yield Consequence(Harm.OPEN_ROUTE, Grade.REFUSAL, message, name)
    for old, new in change.list_changed():
        name = new.spec.name
        had = set(_list_borrowed(change.before, old)) if old else set()
        for route, text in sorted(set(_list_borrowed(change.after, new)) - had):
            message = (
                f"route {route} {text} only while the service that shares it exists: repeat the "
                f"option for service {name}"
            )
            yield Consequence(Harm.OPEN_ROUTE, Grade.REFUSAL, message, name)
        # The user has named such a path, as for a webhook.
        for message in list_bypasses(old.spec, new.spec) if old else ():
            yield Consequence(Harm.OPEN_ROUTE, Grade.QUESTION, message, name)


def _list_borrowed(view: View, service: Service) -> Iterator[tuple[str, str]]:
    """Yield the protections that a service's routes have only from others that share them."""
    for route in read_routes(service.spec.labels)[0]:
        for other in view.services.find("route", route.name):
            for shared in read_routes(other.spec.labels)[0] if other.id != service.id else ():
                if shared.name == route.name and {shared.weight, route.weight} != {None}:
                    lacking = list_protections(shared) - list_protections(route)
                    yield from ((route.name, text) for text in lacking)


def find_opened_ports(change: Change) -> Iterator[Consequence]:
    """Yield the ports that a change exposes. The file names them, so scripts go on."""
    had = [list_exposed(old) for old, new in change.pairs if old is not None and new is None]
    for old, new in change.list_changed():
        known = set[int]().union(*([list_exposed(old)] if old else had))
        for port, text in sorted(list_exposed(new).items()):
            if port not in known:
                message = (
                    f"service {new.spec.name}: {text}; services reach each other without a "
                    "published port, so remove it, or publish it on 127.0.0.1"
                )
                yield Consequence(Harm.OPEN_PORT, Grade.QUESTION, message, new.spec.name)
