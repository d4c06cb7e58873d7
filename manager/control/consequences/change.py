"""A change of services, as the check of consequences sees it. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from manager.store import View
from proto.objects import ProjectMount, Service
from proto.services.consequences import Consent, Consequence

if TYPE_CHECKING:
    from manager.control.deployments.request import Deployment


class Pair(NamedTuple):
    """A service before and after a change; None where it does not exist."""

    old: Service | None
    new: Service | None


class Change(NamedTuple):
    """The states before and after a request.

    Attributes:
        pairs: the service of the request, or all services of its stack, also unchanged ones.
        deployment: None for a request that names one service.
        folders: the table of a project's paths before a deployment.
        found: the harm of the nodes that a project's absolute paths are given.
    """

    before: View
    after: View
    pairs: tuple[Pair, ...]
    consent: Consent = Consent()
    deployment: Deployment | None = None
    is_rollback: bool = False
    folders: tuple[ProjectMount, ...] = ()
    found: tuple[Consequence, ...] = ()

    def list_changed(self) -> Iterator[tuple[Service | None, Service]]:
        """Yield the services that are created or get another spec, each after its former state."""
        for old, new in self.pairs:
            if new is not None and (old is None or old.spec != new.spec):
                yield old, new

    def list_updated(self) -> Iterator[tuple[Service, Service]]:
        """Yield those of them that existed before."""
        return ((old, new) for old, new in self.list_changed() if old is not None)

    def list_remaining(self) -> list[Service]:
        """Return the services that exist afterwards."""
        return [new for _, new in self.pairs if new is not None]
