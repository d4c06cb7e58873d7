"""Finds the services that share local volumes, and the volumes that are split. Pure."""

from __future__ import annotations

from manager.store.tables import View
from manager.store.volumes import rows
from manager.store.volumes.candidates import list_sharers
from manager.store.volumes.replicated.rows import list_data_names, list_local_names
from manager.store.volumes.resolve import ServiceVolumes
from proto.ids import NodeID
from proto.objects import Service, is_global, ownership_of


def list_shareable(view: View, service: Service) -> list[str]:
    """Return the names of a service's volumes that are meant to be one volume each."""
    names = () if is_global(service.spec.mode) else list_local_names(view, service.spec.task)
    return sorted(name for name in names if not rows.is_template(name))


def list_shared_data(view: View, service: Service) -> list[str]:
    """Return those of them that may hold data."""
    names = list_data_names(view, service.spec.task)
    return [name for name in list_shareable(view, service) if name in names]


def list_peers(view: View, service: Service, name: str) -> list[Service]:
    """Return the services of a service's collection that mount a name, sorted by their own."""
    collection = ownership_of(service.spec.task).collection
    found = (
        s for s in list_sharers(view, name) if ownership_of(s.spec.task).collection == collection
    )
    return sorted(found, key=lambda other: other.spec.name)


def list_linked(view: View, service: Service) -> list[Service]:
    """Return the other services that belong on a service's node, also through a third one."""
    found, seen, rest = {service.id: service}, set[str](), [service]
    while rest:
        for name in sorted(set(list_shareable(view, rest.pop())) - seen):
            seen.add(name)
            new = [other for other in list_peers(view, service, name) if other.id not in found]
            found |= {other.id: other for other in new}
            rest += new
    return list(found.values())[1:]


def list_nodes(view: View, service: Service) -> set[NodeID]:
    """Return the nodes on which the present slots of a service have their volumes."""
    volumes = ServiceVolumes(view, service)
    slots = volumes.slots or sorted(volumes.bound)[:1]
    return {node_id for slot in slots if (node_id := volumes.locate(slot).node_id)}
