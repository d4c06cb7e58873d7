"""Says why a service with replicated volumes cannot fail over to another node. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from manager.access.caller import rights_in
from manager.store import View
from manager.store.volumes.replicated.groups import find_linked
from manager.store.volumes.replicated.rows import list_data_names, list_mounted
from proto.objects import Service, is_job
from proto.services.restarts import is_moved
from scheduler.place import suits


class Obstacle(NamedTuple):
    """What prevents a fail-over, and what to do about it; neither ends with a full stop."""

    reason: str
    advice: str


def list_obstacles(view: View, service: Service) -> Iterator[Obstacle]:
    """Yield what keeps a stored service from failing over, if its volumes are meant to."""
    mounted = list_mounted(view, service.spec.task)
    if not any(row.settings.copies > 1 for row in mounted):
        return
    rows, services = find_linked(view, mounted[0])
    if all(other.id != service.id for other in services):
        return
    for other in services:
        if names := ", ".join(sorted(list_data_names(view, other.spec.task))):
            what = f"the local volume {names}" if view.shows(other) else "a local volume"
            yield Obstacle(
                f"{_name_service(view, other, service)} also mounts {what}",
                "replicate that with swarm volume convert, or label it swarm.volume.stay=false if "
                "it may start empty",
            )
    for row in (row for row in rows if row.settings.copies == 1):
        name = row.name if rights_in(view).knows("volume", row.collection) else "of another service"
        yield Obstacle(
            f"the volume {name} has only one copy",
            "raise that with swarm volume update --opt copies=2",
        )
    if _count_nodes(view, services) <= 1:
        narrow = next((other for other in services if _count_nodes(view, [other]) <= 1), None)
        who = _name_service(view, narrow, service) if narrow else "the services of its volumes"
        yield Obstacle(f"{who} can run on no second node", "join a node, or widen the constraints")
    if not is_job(service.spec.mode) and not is_moved(service.spec.task.restart):
        yield Obstacle("its restart condition is none", "use any or on-failure")


def _count_nodes(view: View, services: Sequence[Service]) -> int:
    return sum(all(suits(service.spec.task, node) for service in services) for node in view.nodes)


def _name_service(view: View, service: Service, subject: Service) -> str:
    if service.id == subject.id:
        return "it"
    name = f"service {service.spec.name}" if view.shows(service) else "another service"
    return f"{name}, which has to run on the same node,"


def warn_of_obstacles(view: View, service: Service) -> list[str]:
    """Return the warnings for the deployment of a stored service."""
    return [
        f"service {service.spec.name} cannot fail over, because {reason}: {advice}"
        for reason, advice in list_obstacles(view, service)
    ]
