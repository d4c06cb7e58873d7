"""Finds routes that lose a protection, and ports that a change opens. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from manager.control.consequences.change import Change
from proto.routing.protections import list_exposed, list_opened
from proto.services.consequences import Consequence, Grade, Harm


def find_opened_routes(change: Change) -> Iterator[Consequence]:
    """Yield the routes whose requests a service would answer with fewer checks."""
    former = [old.spec for old, _ in change.pairs if old is not None]
    for name, message in list_opened(former, [new.spec for new in change.list_remaining()]):
        yield Consequence(Harm.OPEN_ROUTE, Grade.REFUSAL, message, name)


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
