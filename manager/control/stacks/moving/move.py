"""What the steps of a move share."""

from __future__ import annotations

from dataclasses import dataclass, field

from manager.access.places import collection_of_service
from manager.store import View
from proto.objects import Service, ServiceSpec


@dataclass
class Move:
    """One stack on its way to `target`. The steps add to the report.

    Attributes:
        sources: the other collections in which it has objects.
        services: its services as they were before, with their commands of `swarm run`.
        specs: all that a rollback can bring back, and the present ones.
        moved, warnings: such as `volume shop_db`; what stays, or has to be done afterwards.
    """

    stack: str
    target: str
    sources: frozenset[str]
    services: list[Service]
    specs: list[ServiceSpec]
    moved: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def list_outsiders(self, view: View) -> list[Service]:
        """Return the services that are not in the target afterwards."""
        own = {service.id for service in self.services}
        others = (row for row in view.services if row.id not in own)
        found = (row for row in others if collection_of_service(row) != self.target)
        return sorted(found, key=lambda row: row.id)

    def note_shared(self, kind: str, name: str, collection: str) -> None:
        """Report an object that stays, since other services use it."""
        action = "network.connect" if kind == "network" else f"{kind}.use"
        self.warnings.append(
            f"{kind} {name} stays in {collection}, since other services use it: whoever deploys "
            f"the stack needs the permission {action} there"
        )
