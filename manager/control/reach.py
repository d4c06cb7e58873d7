"""Stores what an administrator lets users' containers reach. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from manager.access.places import collection_exists
from manager.control.access.collections import find_collection
from manager.control.references import find_service
from manager.store import View
from proto.access.collections import ROOT, is_within
from proto.errors import InvalidError
from proto.networking.reach import DESTINATIONS_MAX, parse_destination
from proto.objects import Cluster, Service, ownership_of


def change_reach(view: View, cluster: Cluster, changed: Mapping[str, tuple[str, ...]]) -> Cluster:
    """Return the cluster after a request, which names services and collections as users do.

    An empty entry is removed. A decision about the nodes ends what services have kept from 0.4.

    Raises:
        InvalidError: a destination is invalid, or an entry has too many.
        NotFoundError: a service or collection does not exist.
    """
    former = cluster.spec.reach
    found = {key: texts for key, texts in former.items() if _exists(view, key)}
    unfenced = list(filter(None, map(view.services.get, cluster.unfenced_services)))
    for name, texts in changed.items():
        if texts and former.get(name) == texts:
            continue
        if len(texts) > DESTINATIONS_MAX:
            raise InvalidError(f"list at most {DESTINATIONS_MAX} destinations, or use a subnet")
        destinations = list(map(parse_destination, texts))
        is_path = name.startswith(ROOT)
        key = find_collection(view, name).id if is_path else find_service(view, name).id
        found[key] = texts
        if not texts or not all(destination.is_link_local for destination in destinations):
            unfenced = [service for service in unfenced if not _is_decided(service, key)]
    spec = replace(
        cluster.spec, reach={key: texts for key, texts in sorted(found.items()) if texts}
    )
    return replace(cluster, spec=spec, unfenced_services=tuple(row.id for row in unfenced))


def _exists(view: View, key: str) -> bool:
    return collection_exists(view, key) if key.startswith(ROOT) else key in view.services


def _is_decided(service: Service, key: str) -> bool:
    """The entry of a collection decides only for the services that `swarm doctor` has named."""
    ownership = ownership_of(service.spec.task)
    is_named = key.startswith(ROOT) and not ownership.reaches_nodes
    return key == service.id or (is_named and is_within(ownership.collection, key))
